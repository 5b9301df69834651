"""The etcd membership file."""

from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path

import pytest

from swarmd.errors import CorruptStateError
from swarmd.state.quorum_file import (
    EXISTING,
    FORCED,
    MOVING,
    QuorumFile,
    change,
    discard,
    is_shared,
)

FILE = QuorumFile(node_id="a", members={"a": "h:1", "b": "h:2"})


def test_concurrent_changes_are_not_lost(tmp_path: Path):
    path = tmp_path / "quorum.json"
    FILE.save(path)

    def add_member(name: str) -> None:
        change(path, lambda file: replace(file, members={**file.members, name: "h:9"}))

    names = [f"n{number}" for number in range(60)]
    with ThreadPoolExecutor(4) as writers:
        list(writers.map(add_member, names))
    assert QuorumFile.load(path) == replace(
        FILE, members={**FILE.members} | dict.fromkeys(names, "h:9")
    )


def test_change_ignores_a_missing_file(tmp_path: Path):
    assert change(tmp_path / "quorum.json", QuorumFile.as_started) is None
    assert change(tmp_path / "etcd" / "quorum.json", QuorumFile.as_started) is None
    assert [] == list(tmp_path.iterdir())


def test_force_new_cluster_applies_once():
    forced = FILE.at_start(force=True)
    assert ({"a": "h:1"}, FORCED, True) == (forced.members, forced.start, forced.forced)
    later = replace(forced.as_started(), members={"a": "h:1", "c": "h:3"})
    assert later == later.at_start(force=True)  # a restart with the same flag
    assert FORCED == later.at_start(force=False).at_start(force=True).start  # a new recovery


def test_force_new_cluster_does_not_interrupt_a_migration():
    moving = QuorumFile(node_id="a", members={"a": "h:1"}, start=MOVING)
    forced = moving.at_start(force=True)
    assert (MOVING, True) == (forced.start, forced.forced)
    assert (
        EXISTING == forced.as_started().at_start(force=True).start
    )  # a restart after the migration


@pytest.mark.parametrize(
    ("start", "shared"), [(None, False), (MOVING, False), (EXISTING, True), (FORCED, True)]
)
def test_store_is_shared_after_the_migration(tmp_path: Path, start: str | None, shared: bool):
    path = tmp_path / "quorum.json"
    if start is not None:
        replace(FILE, start=start).save(path)
    assert shared == is_shared(path)


def test_corrupt_file_counts_as_shared(tmp_path: Path):
    path = tmp_path / "quorum.json"
    path.write_text("{")
    assert is_shared(path)


def test_discard_also_removes_earlier_leftovers(tmp_path: Path):
    for name in ("etcd", "etcd.gone.0", "etcd.gone.7"):
        (tmp_path / name / "data").mkdir(parents=True)
    (tmp_path / "other").mkdir()
    discard(tmp_path / "etcd")
    discard(tmp_path / "etcd")
    assert ["other"] == [path.name for path in tmp_path.iterdir()]


@pytest.mark.parametrize("text", ["", "{}", '{"node_id": 1, "members": {}, "start": "existing"}'])
def test_corruption_error_names_the_file(tmp_path: Path, text: str):
    path = tmp_path / "quorum.json"
    path.write_text(text)
    with pytest.raises(CorruptStateError, match=str(path)):
        QuorumFile.load(path)
