"""Unpacking of valid, damaged and unsafe archives."""

import contextlib
import io
import os
import stat
import tarfile
import tempfile
import zipfile
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.artifacts import limits
from swarmd.artifacts.limits import ArtifactError
from swarmd.artifacts.unpack import unpack
from tests.support.artifact_server import entry, tar_of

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
    [("tool", b"\x7fELF..."), ("run.sh", b"#!/bin/sh"), ("a.jar", zip_of(("x", b"", 0)))],
    ids=["elf", "script", "jar"],
)
def test_single_executable(tmp_path, name, content):
    file = extract(tmp_path, content, name) / name
    assert (content, 0o755) == (file.read_bytes(), mode_of(file))


REJECTED = {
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
