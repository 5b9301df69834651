"""Packing files, and extracting archives that cannot be trusted."""

import contextlib
import io
import os
import random
import tarfile
from pathlib import Path

import pytest

from swarmd.system.files import archives
from swarmd.system.files.archives import CONTENTS, ArchiveError


def build(*members: tuple[str, bytes, str]) -> bytes:
    """Build an archive from (name, type, content or link target) entries."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.GNU_FORMAT) as archive:
        for name, kind, text in members:
            member = tarfile.TarInfo(name)
            member.type, member.mode = kind, 0o6755
            if kind == tarfile.REGTYPE:
                member.size = len(text)
            else:
                member.linkname = text
            archive.addfile(member, io.BytesIO(text.encode()))
    return buffer.getvalue()


def unpack(data: bytes, directory: Path, **options) -> list[str]:
    warnings: list[str] = []
    stream = io.BytesIO(data)
    archives.unpack(lambda: stream.read(1000), str(directory), warnings.append, **options)
    return warnings


@pytest.fixture
def target(tmp_path: Path) -> Path:
    (tmp_path / "target").mkdir()
    (tmp_path / "outside").write_text("safe")
    return tmp_path / "target"


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/a/b", ("/a", "b")),
        ("/a/b/", ("/a", "b")),
        ("/a", ("/", "a")),
        ("a", (".", "a")),
        ("a/.", ("a/.", CONTENTS)),
        ("..", ("..", CONTENTS)),
        ("/", ("/", CONTENTS)),
    ],
)
def test_split(path, expected):
    assert expected == archives.split(path)


def test_destination_with_a_slash_must_exist():
    assert ("/a", "b") == archives.destination("/a/b", "x", is_directory=False)
    assert ("/a/b", "x") == archives.destination("/a/b", "x", is_directory=True)
    with pytest.raises(ArchiveError, match="not an existing directory"):
        archives.destination("/a/b/", "x", is_directory=False)


def test_round_trip(tmp_path, target):
    source, name = tmp_path / "source", os.fsdecode(b"\xff" + b"n" * 200)
    (source / "empty").mkdir(parents=True)
    (source / name).write_bytes(b"x" * (archives.CHUNK_BYTES + 1))
    (source / name).chmod(0o4750)
    os.utime(source / name, (1000, 1000))
    (source / "link").symlink_to("../outside")
    os.mkfifo(source / "pipe")
    warnings: list[str] = []

    data = b"".join(archives.pack(str(source), "source", warnings.append))
    unpack(data, target, name="source", new_name="copy")

    assert [f"skipped {source}/pipe: it is a socket, pipe or device"] == warnings
    assert {"empty", "link", name} == {path.name for path in (target / "copy").iterdir()}
    info = (target / "copy" / name).stat()
    assert (0o100750, 1000, archives.CHUNK_BYTES + 1) == (info.st_mode, info.st_mtime, info.st_size)
    assert Path("../outside") == (target / "copy/link").readlink()


@pytest.mark.parametrize(
    "members",
    [
        [("app/../../outside", tarfile.REGTYPE, "bad")],
        [("/app/file", tarfile.REGTYPE, "bad")],
        [(".bashrc", tarfile.REGTYPE, "bad")],
        [("app", tarfile.SYMTYPE, ".."), ("app/outside", tarfile.REGTYPE, "bad")],
        [("app", tarfile.SYMTYPE, ".."), ("app", tarfile.DIRTYPE, "")],
        [("app", tarfile.LNKTYPE, "../outside")],
        [
            ("app", tarfile.DIRTYPE, ""),
            ("app/up", tarfile.SYMTYPE, "../.."),
            ("app/file", tarfile.LNKTYPE, "app/up/outside"),
        ],
        [("app/" + "n" * (2 << 20), tarfile.REGTYPE, "")],
    ],
)
def test_hostile_archive_is_rejected(target, members):
    with pytest.raises(ArchiveError):
        unpack(build(*members), target, name="app", new_name="app")
    outside = target.parent / "outside"
    assert ("safe", 1) == (outside.read_text(), outside.stat().st_nlink)
    assert {path.name for path in target.iterdir()} <= {"app"}


def test_file_replaces_a_link_instead_of_following_it(target):
    unpack(build(("a", tarfile.SYMTYPE, "../outside"), ("a", tarfile.REGTYPE, "new")), target)
    assert "safe" == (target.parent / "outside").read_text()
    assert 0o100755 == (target / "a").lstat().st_mode


def test_hard_links_are_kept_and_devices_are_skipped(target):
    members = ("a", tarfile.REGTYPE, "x"), ("b", tarfile.LNKTYPE, "a"), ("c", tarfile.CHRTYPE, "")
    (warning,) = unpack(build(*members), target)
    assert f"skipped {target}/c" in warning
    assert (target / "a").samefile(target / "b")


def test_interrupted_copy_keeps_the_old_file(target):
    (target / "a").write_text("old")
    with pytest.raises(ArchiveError, match="incomplete"):
        unpack(build(("a", tarfile.REGTYPE, "x" * 5000))[:3000], target)
    assert {"a": "old"} == {path.name: path.read_text() for path in target.iterdir()}


@pytest.mark.parametrize(
    ("name", "link", "is_kept"),
    [
        ("app", "sibling", False),
        ("app", ".", False),
        ("app/link", "/etc", False),
        ("app/link", "..", False),
        ("app/link", "../app/sub", False),
        ("app/link", "other/..", False),
        ("app/sub/link", "../..", False),
        ("app/link", "sub/file", True),
        ("app/sub/link", "./../file", True),
    ],
)
def test_download_skips_links_that_leave_the_tree(target, name, link, is_kept):
    directories = [("app", tarfile.DIRTYPE, ""), ("app/sub", tarfile.DIRTYPE, "")]
    data = build(*directories[: name.count("/")], (name, tarfile.SYMTYPE, link))
    warnings = unpack(data, target, name="app", new_name="app", confine=True)
    assert is_kept == (target / name).is_symlink() == (not warnings)


@pytest.mark.parametrize("seed", range(40))
def test_no_sequence_of_downloads_leaves_a_link_to_the_outside(target, seed):
    rng = random.Random(seed)

    def path(*names: str) -> str:
        return "/".join(rng.choices(names, k=rng.randint(1, 3)))

    for _ in range(60):
        kind = rng.choice([tarfile.DIRTYPE, tarfile.SYMTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE])
        link = path("a", "b", "..", "..", ".") if kind == tarfile.SYMTYPE else path("a", "b", "c")
        with contextlib.suppress(ArchiveError):
            unpack(build((path("a", "b", "c"), kind, link)), target, confine=True)
        for entry in target.rglob("*"):
            assert Path(os.path.realpath(entry)).is_relative_to(target)


def test_download_skips_a_hard_link_that_moves_a_symbolic_link_up(target):
    members = [("a", tarfile.DIRTYPE, ""), ("a/up", tarfile.SYMTYPE, "..")]
    (warning,) = unpack(build(*members, ("up", tarfile.LNKTYPE, "a/up")), target, confine=True)
    assert f"skipped {target}/up" in warning
    assert ["a"] == [path.name for path in target.iterdir()]


@pytest.mark.parametrize(("confine", "mode"), [(True, 0o100750), (False, 0o100755)])
def test_only_a_download_applies_the_umask(target, confine, mode):
    previous = os.umask(0o027)
    try:
        unpack(build(("a", tarfile.REGTYPE, "x")), target, confine=confine)
    finally:
        os.umask(previous)
    assert mode == (target / "a").stat().st_mode
