"""Which directories a node accepts, given their stamps."""

import errno
import shutil

import pytest

from swarmd.api.protos.data_pb2 import DataStamp
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from workers.agent.data import stamp_files
from workers.agent.data.directories import Directory


@pytest.fixture
def used(tmp_path):
    def create(name):
        (tmp_path / "state").mkdir(exist_ok=True)
        directory = Directory(ArtifactDirs(StateDir(tmp_path / "state")), name)
        directory.create()
        (directory.path / "rows").touch()
        directory.record_state(100)
        return directory

    return create


@pytest.mark.parametrize("witness", ["node", "cluster"])
@pytest.mark.parametrize(
    ("loss", "text"),
    [
        ("disk", "is missing"),
        ("directory", "is missing"),
        ("files", "has been emptied"),
        ("foreign", "was replaced by another directory"),
        ("damage", "was replaced by another directory"),
        ("snapshot", "was replaced by an older copy"),
    ],
)
def test_loss_is_detected(used, tmp_path, witness, loss, text):
    db, other = used("db.1"), used("other.1")
    disk = db.path.parent
    snapshot = shutil.copytree(disk, tmp_path / "snapshot")
    db.record_state(200)
    expected = db.stamps.found() if witness == "cluster" else None
    assert db.obstacle(expected) is None
    if expected:
        db.stamps.forget()

    {
        "disk": lambda: shutil.rmtree(disk),
        "directory": lambda: shutil.rmtree(db.path),
        "files": (db.path / "rows").unlink,
        "foreign": lambda: shutil.copytree(other.path.parent, disk, dirs_exist_ok=True),
        "damage": lambda: (disk / "1.json").write_bytes(b"[\xff"),
        "snapshot": lambda: shutil.copytree(snapshot, disk, dirs_exist_ok=True),
    }[loss]()
    db.record_state()

    assert db.obstacle(expected).text == text


def test_late_calls_do_not_undo_a_later_generation(used):
    db = used("db.1")
    old, new = (DataStamp(id=db.stamps.found().id, generation=number) for number in (5, 9))
    db.activate(new)

    db.mark_stale(old, "b")
    assert db.obstacle(old) is None
    db.mark_stale(new, "b")
    db.activate(old)
    assert db.obstacle().text == "has moved to b and is stale"


def test_full_disk_blocks_neither_a_first_start_nor_an_activation(used, monkeypatch):
    def fail(*_):
        raise OSError(errno.ENOSPC, "full")

    db = used("db.1")
    monkeypatch.setattr(stamp_files, "replace_file", fail)
    db.activate(stamp := DataStamp(id="x", generation=9))

    assert db.obstacle(stamp) is used("new.1").obstacle() is None
