"""A deletion during a write can hide from the measurements that the write ran out of space."""

import pytest

from swarmd.common.clock import SystemClock
from swarmd.features.artifacts.limits import ArtifactError
from swarmd.system.files.disk_space import DiskSpace, Room
from workers.agent.common.reclaimer import Reclaimer


@pytest.mark.parametrize(
    ("before", "written", "freed", "attempts"),
    [(350, 280, 60, 2), (350, 280, 0, 1), (900, 9, 60, 1)],
)
async def test_failed_write_is_repeated_after_a_deletion_on_a_short_disk(
    monkeypatch, tmp_path, *, before, written, freed, attempts
):
    free, calls = before, 0

    def measure(_):
        return DiskSpace(1, Room(free << 20), Room(1000 << 20))

    async def write():
        nonlocal free, calls
        free, calls = before + freed - written, calls + 1
        raise ArtifactError("the setup command exited with 1")

    async def undo():
        nonlocal free
        free += written

    monkeypatch.setattr(DiskSpace, "of", measure)
    with pytest.raises(ArtifactError):
        await Reclaimer(SystemClock()).with_room([tmp_path], write, undo)
    assert calls == attempts
