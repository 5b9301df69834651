"""Unpacking of valid, damaged and unsafe archives."""

import bz2
import contextlib
import gzip
import io
import lzma
import os
import shutil
import stat
import struct
import subprocess
import tarfile
import tempfile
import zipfile
import zlib
from pathlib import Path
from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.features.artifacts import limits
from swarmd.features.artifacts.limits import ArtifactError
from swarmd.features.artifacts.unpack import unpack, zstd
from tests.support.servers.artifact_server import entry, tar_of

SYMLINK, HARD_LINK = tarfile.SYMTYPE, tarfile.LNKTYPE
FILES = {"bin/run": b"#!/bin/sh\n", "data": bytes(range(256)) * 20}


def extract(parent: Path, content: bytes, name: str = "app") -> Path:
    (parent / "archive").write_bytes(content)
    (root := parent / "root").mkdir()
    unpack(parent / "archive", name, root, (os.getuid(), os.getgid()))
    return root


def zip_of(*entries: tuple[str, bytes, int]) -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        for name, data, mode in entries:
            info = zipfile.ZipInfo(name)
            info.external_attr = mode << 16
            archive.writestr(info, data, zipfile.ZIP_DEFLATED)
    return buffer.getvalue()


def mode_of(path: Path) -> int:
    return stat.S_IMODE(path.stat().st_mode)


@pytest.mark.parametrize("compression", ["", "gz", "bz2", "xz"])
def test_tar(tmp_path, compression):
    links = entry("run", SYMLINK, "bin/run"), entry("./copy", HARD_LINK, "./data")
    setuid = entry("setuid", tarfile.REGTYPE, mode=0o6777, mtime=1000)
    read_only = entry("bin", tarfile.DIRTYPE, mode=0o555)
    root = extract(tmp_path, tar_of(read_only, FILES, *links, setuid, compression=compression))
    assert FILES["bin/run"] == (root / "run").read_bytes()
    assert FILES["data"] == (root / "copy").read_bytes()
    assert (0o755, 0o755) == (mode_of(root / "setuid"), mode_of(root / "bin"))
    assert 1000 == (root / "setuid").stat().st_mtime


def test_zip_keeps_modes_and_links(tmp_path):
    content = zip_of(("a/run", b"x", 0o100755), ("link", b"a/run", 0o120777), ("empty/", b"", 0))
    root = extract(tmp_path, content)
    assert (b"x", 0o755) == ((root / "link").read_bytes(), mode_of(root / "a/run"))
    assert (root / "link").is_symlink()
    assert (root / "empty").is_dir()


@pytest.mark.parametrize(
    ("name", "content"),
    [
        ("tool", b"\x7fELF..."),
        ("run.sh", b"#!/bin/sh"),
        *((name, zip_of(("x", b"", 0))) for name in ("a.jar", "a.war", "a.pyz", "a.pex")),
    ],
    ids=["elf", "script", "jar", "war", "pyz", "pex"],
)
def test_single_executable(tmp_path, name, content):
    file = extract(tmp_path, content, name) / name
    assert (content, 0o755) == (file.read_bytes(), mode_of(file))


COMPRESSORS = {"gz": gzip, "bz2": bz2, "xz": lzma, "zst": zstd}


@pytest.mark.parametrize("suffix", COMPRESSORS)
@pytest.mark.parametrize(
    ("name", "content", "path", "expected"),
    [
        ("tool", b"\x7fELF...", "tool", b"\x7fELF..."),
        ("a.jar", zip_of(("x", b"", 0)), "a.jar", zip_of(("x", b"", 0))),
        ("a.zip", zip_of(("x", b"data", 0)), "x", b"data"),
        ("a.tar", tar_of(FILES), "data", FILES["data"]),
    ],
    ids=["elf", "jar", "zip", "tar"],
)
def test_compressed_file(tmp_path_factory, suffix, name, content, path, expected):  # noqa: PLR0917
    compressed = COMPRESSORS[suffix].compress(content)
    for given_name in (name, f"{name}.{suffix}"):
        root = extract(tmp_path_factory.mktemp("whole"), compressed, given_name)
        assert expected == (root / path).read_bytes()
    with pytest.raises(ArtifactError, match="damaged"):
        extract(tmp_path_factory.mktemp("cut"), compressed[:-2], name)


def test_compressed_program_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "MAX_UNPACKED_BYTES", 1000)
    with pytest.raises(ArtifactError, match="size limit"):
        extract(tmp_path, gzip.compress(b"#!" + bytes(1000)))


@pytest.mark.parametrize("flags", ["--format=gnu", "--format=pax", "--format=v7 -z", "-b1 -z"])
def test_gnu_tar_with_a_hard_link_to_a_symbolic_link(tmp_path, flags):
    command = f"echo x >a; ln -s a b; ln -P b c; tar {flags} -c a b c"
    root = extract(tmp_path, subprocess.check_output(command, shell=True, cwd=tmp_path))
    assert (Path("a"), Path("a")) == ((root / "b").readlink(), (root / "c").readlink())


@pytest.mark.parametrize("tar_format", ["gnu", "pax"])
def test_sparse_file(tmp_path, tar_format):
    command = f"truncate -s 1M a; echo x >>a; echo y >b; tar --format={tar_format} -Sc a b"
    root = extract(tmp_path, subprocess.check_output(command, shell=True, cwd=tmp_path))
    assert bytes(1 << 20) + b"x\n" == (root / "a").read_bytes()
    assert "y\n" == (root / "b").read_text()


def test_later_entry_replaces_a_file_but_not_its_hard_link(tmp_path):
    root = extract(tmp_path, tar_of({"a": b"old"}, entry("b", HARD_LINK, "a"), {"a": b"new"}))
    assert ("new", "old") == ((root / "a").read_text(), (root / "b").read_text())


def test_short_writes_are_completed(tmp_path, monkeypatch):
    write = os.write
    monkeypatch.setattr(os, "write", lambda file, data: write(file, data[:1000]))
    assert FILES["data"] == (extract(tmp_path, tar_of(FILES)) / "data").read_bytes()


def test_small_files_do_not_use_up_the_reserved_space(tmp_path, monkeypatch):
    def disk_usage(_):
        files = len(list((tmp_path / "root").iterdir()))
        return SimpleNamespace(free=limits.RESERVED_BYTES + 4096 * (10 - files))

    monkeypatch.setattr(shutil, "disk_usage", disk_usage)
    with pytest.raises(limits.NoSpaceError):
        extract(tmp_path, tar_of({str(number): b"x" for number in range(300)}))


def test_tar_is_rejected_wherever_it_is_cut_or_a_header_is_damaged(tmp_path_factory):
    content = tar_of({"one": b"1" * 9300, "t" * 120: b"2", "three": b"3" * 10_000, "zz": b""})
    with tarfile.open(fileobj=io.BytesIO(content)) as archive:
        headers = [member.offset_data - 512 for member in archive][1:]
        end = archive.offset + 512
    damaged = [content[:size] for size in (*range(512, end, 256), end - 1)]
    damaged += [content[:start] + b"X" + content[start + 1 :] for start in headers]
    damaged += [content[:start] + bytes(512) + content[start + 512 :] for start in headers[:-1]]
    for data in (*damaged, *map(gzip.compress, damaged)):
        with pytest.raises(ArtifactError, match="damaged"):
            extract(tmp_path_factory.mktemp("damaged"), data)
    assert (extract(tmp_path_factory.mktemp("one-end-block"), content[:end]) / "zz").exists()


def zip_with_name(stored: bytes, system: int, extra: bytes = b"") -> bytes:
    """Build an archive whose only name has these bytes, without the UTF-8 flag."""
    buffer, info = io.BytesIO(), zipfile.ZipInfo("@" * len(stored))
    info.create_system, info.extra = system, extra
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr(info, b"data")
    return buffer.getvalue().replace(b"@" * len(stored), stored)


def unicode_path(stored: bytes, name: str) -> bytes:
    return (
        struct.pack("<HHBL", 0x7075, 5 + len(name.encode()), 1, zlib.crc32(stored)) + name.encode()
    )


ZIP_NAMES = {
    "Linux": (zip_with_name("café.txt".encode(), 3), "café.txt"),
    "Linux, Latin-1": (zip_with_name(b"caf\xe9.txt", 3), "caf\udce9.txt"),
    "Linux, backslash": (zip_with_name(b"a\\b.txt", 3), "a\\b.txt"),
    "macOS": (zip_with_name("cafe\u0301/日本".encode(), 19), "cafe\u0301/日本"),
    "Windows": (zip_with_name(b"caf\x82.txt", 0), "café.txt"),
    "Windows, UTF-8": (zip_with_name("café.txt".encode(), 0), "café.txt"),
    "PowerShell": (zip_with_name(b"dir\\caf\x82.txt", 0), "dir/café.txt"),
    "Unicode field": (zip_with_name(b"??.txt", 0, unicode_path(b"??.txt", "日本.txt")), "日本.txt"),
    "outdated field": (zip_with_name(b"new.txt", 0, unicode_path(b"old", "old")), "new.txt"),
    "UTF-8 flag": (zip_of(("日本.txt", b"data", 0)), "日本.txt"),
}


@pytest.mark.parametrize("case", ZIP_NAMES)
def test_zip_names(tmp_path, case):
    content, name = ZIP_NAMES[case]
    assert b"data" == (extract(tmp_path, content) / name).read_bytes()


def zip_cut_after_a_nested_zip() -> bytes:
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("lib.jar", zip_of(("x", b"data", 0)))
        return buffer.getvalue()


def test_truncated_jar_is_rejected(tmp_path):
    with pytest.raises(ArtifactError, match="damaged"):
        extract(tmp_path, zip_cut_after_a_nested_zip(), "app.jar")


REJECTED = {
    "cut after a nested zip": (zip_cut_after_a_nested_zip(), "damaged"),
    "Windows parent": (zip_with_name(b"..\\x.txt", 0), "is outside the directory"),
    "hard link moves a link": (
        tar_of(entry("a/up", SYMLINK, ".."), entry("up", HARD_LINK, "a/up")),
        "'up' is a link that points outside",
    ),
    "compressed login page": (gzip.compress(b"<!DOCTYPE html>"), "not a tar archive.*DOCTYPE"),
    "parent": (tar_of({"a/../../x": b""}), "is outside the directory"),
    "absolute": (tar_of({"/x": b""}), "is outside the directory"),
    "zip parent": (zip_of(("../x", b"", 0)), "is outside the directory"),
    "zip link": (zip_of(("x", b"..", 0o120777)), "link that points outside"),
    "hard link": (tar_of(entry("x", HARD_LINK, "../archive")), "link that points outside"),
    "link chain": (
        tar_of(entry("up", SYMLINK, "here/.."), entry("here", SYMLINK, ".")),
        "'up' is a link that points outside",
    ),
    "through a link": (tar_of(entry("a", SYMLINK, ".."), {"a/x": b""}), "both a link and a file"),
    "below a file": (tar_of({"a": b"", "a/x": b""}), "conflicts with an earlier entry"),
    "device": (tar_of(entry("null", tarfile.CHRTYPE)), "special file"),
    "deep": (tar_of({"a/" * 200 + "x": b""}), "too long"),
    "bomb": (entry("x", tarfile.REGTYPE, size=9 << 30).tobuf(), "size limit of 8 GiB"),
    "cut between entries": (tar_of(FILES)[:1024], "damaged"),
    "cut in a file": (tar_of(FILES)[:2000], "damaged"),
    "cut gzip": (tar_of(FILES, compression="gz")[:-4], "damaged"),
    "cut zip": (zip_of(("x", b"data", 0))[:-10], "damaged"),
    "login page": (b"<!DOCTYPE html>", "not a tar archive.*DOCTYPE"),
}


@pytest.mark.parametrize("case", REJECTED)
def test_rejected_archive(tmp_path, case):
    content, message = REJECTED[case]
    with pytest.raises(ArtifactError, match=message):
        extract(tmp_path, content)
    assert {"archive", "root"} == {path.name for path in tmp_path.iterdir()}


def test_number_of_files_is_limited(tmp_path, monkeypatch):
    monkeypatch.setattr(limits, "MAX_ENTRIES", 3)
    with pytest.raises(ArtifactError, match="limit of 3 files"):
        extract(tmp_path, tar_of(dict.fromkeys("abcd", b"")))


PATHS = st.lists(st.sampled_from(["a", "b", ".", ".."]), min_size=1, max_size=3).map("/".join)
KINDS = st.sampled_from([tarfile.REGTYPE, tarfile.DIRTYPE, SYMLINK, HARD_LINK])


@given(st.lists(st.builds(entry, PATHS, KINDS, PATHS), min_size=1, max_size=5))
def test_nothing_leaves_the_directory(entries):
    with tempfile.TemporaryDirectory() as directory:
        top = Path(directory).resolve()
        (parent := top / "1/2/3").mkdir(parents=True)
        with contextlib.suppress(ArtifactError):
            root = extract(parent, tar_of(*entries))
            assert all(
                Path(os.path.realpath(path)).is_relative_to(root) for path in root.rglob("*")
            )
        outside = {path.name for path in top.rglob("*") if "root" not in path.parts}
        assert {"1", "2", "3", "archive"} == outside
