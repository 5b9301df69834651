"""The names, markers and checksums of data directories."""

import os
import shutil

import pytest

from swarmd.errors import InvalidArgumentError
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from workers.agent.data import checksum
from workers.agent.data.directories import Directory


@pytest.fixture
def dirs(tmp_path):
    (tmp_path / "state").mkdir()
    return ArtifactDirs(StateDir(tmp_path / "state"))


@pytest.mark.parametrize("name", ["db", "../db.1", "db/x.1", "db.1.stale", ".1", "db.01", "db.1\n"])
def test_name_cannot_reach_another_path(dirs, name):
    with pytest.raises(InvalidArgumentError, match=r"SERVICE\.SLOT"):
        Directory(dirs, name)


def test_only_a_partial_copy_is_discarded(dirs):
    directory = Directory(dirs, "db.1")
    directory.create()
    (directory.path / "lost+found").mkdir()
    assert not directory.has_data()
    (directory.path / "rows").touch()
    directory.mark(directory.stale)

    directory.discard_partial()
    assert directory.has_data()
    assert "is stale" in directory.why_unusable()

    directory.mark(directory.partial)
    assert not directory.has_data()
    directory.discard_partial()
    assert not any(directory.path.parent.iterdir())


def checksum_of(path):
    descriptor = os.open(path, os.O_DIRECTORY)
    try:
        return checksum.of_directory(descriptor)
    finally:
        os.close(descriptor)


@pytest.mark.parametrize(
    "damage",
    [
        lambda file: file.write_text("rowz"),
        lambda file: file.chmod(0o777),
        lambda file: file.unlink(),
        lambda file: file.rename(file.parent.parent / file.name),
        lambda file: file.with_name("empty").mkdir(),
    ],
    ids=["content", "mode", "missing", "moved", "extra"],
)
def test_checksum_detects_a_difference(tmp_path, damage):
    (tmp_path / "source/base").mkdir(parents=True)
    (tmp_path / "source/base/table").write_text("rows")
    (tmp_path / "source/loop").symlink_to(".")
    copy = shutil.copytree(tmp_path / "source", tmp_path / "copy", symlinks=True)
    assert checksum_of(copy) == checksum_of(tmp_path / "source")

    damage(copy / "base/table")

    assert checksum_of(copy) != checksum_of(tmp_path / "source")
