"""Tests for diagnosing an etcd exit from its last log lines."""

import json
from pathlib import Path

import pytest

from swarmd.errors import CannotBootError, SwarmError
from tests.fakes.clock import FakeClock
from workers.etcd.latency import LatencyMonitor
from workers.etcd.member import Member, RemovedError

_CONNECTION_LOST = {
    "level": "warn",
    "msg": "lost TCP streaming connection",
    "error": "unexpected EOF",
}
_DISK_FULL = {
    "level": "fatal",
    "msg": "failed to save Raft snapshot",
    "error": "write data/member/snap: no space left on device",
    "stacktrace": "etcdserver/api/snap.(*Snapshotter).save\n\tpkg/crc/crc.go",
}
_CRC_MISMATCH = {"level": "fatal", "msg": "discovery failed", "error": "walpb: crc mismatch"}
_PANIC = "panic: freepages: failed to get all reachable pages (page -1: out of bounds: 5)"


def make_member(tmp_path: Path, *output: object, status: str = "exit 1") -> Member:
    """Return a member whose process logs `output` and then runs the shell command `status`."""
    lines = [entry if isinstance(entry, str) else json.dumps(entry) for entry in output]
    (tmp_path / "output").write_text("".join(f"{line}\n" for line in lines))
    script = f"cat output >&2; {status}"
    return Member(
        "m", tmp_path, tmp_path, lambda: ["sh", "-c", script], LatencyMonitor(FakeClock())
    )


@pytest.mark.parametrize("output", [_CRC_MISMATCH, _PANIC])
async def test_corruption_is_reported_with_recovery_advice(tmp_path: Path, output: object):
    with pytest.raises(CannotBootError, match="the data was not modified") as caught:
        await make_member(tmp_path, output, "", "goroutine 1 [running]:").run()
    assert str(tmp_path / "data") in str(caught.value)


@pytest.mark.parametrize(
    ("output", "status", "message"),
    [
        (_DISK_FULL, "exit 1", "etcd exited with status 1: "),
        (_CONNECTION_LOST, "kill -9 $$", "etcd was killed by SIGKILL"),
        (_CONNECTION_LOST, "exit 2", "etcd exited with status 2: "),
    ],
)
async def test_similar_log_lines_are_not_mistaken_for_corruption(
    tmp_path: Path, output: object, status: str, message: str
):
    with pytest.raises(SwarmError) as caught:
        await make_member(tmp_path, output, status=status).run()
    assert SwarmError is type(caught.value)
    assert str(caught.value).startswith(message)


async def test_silent_clean_exit_means_member_was_removed(tmp_path: Path):
    with pytest.raises(RemovedError):
        await make_member(tmp_path, status="exit 0").run()


async def test_overlong_log_line_is_skipped(tmp_path: Path):
    long_entry = {"level": "warn", "msg": "apply request took too long", "request": "x" * (3 << 20)}
    with pytest.raises(CannotBootError, match="crc mismatch"):
        await make_member(tmp_path, long_entry, _CRC_MISMATCH).run()


async def test_failed_upgrade_names_required_etcd_version(
    tmp_path: Path,
):
    output = {"level": "fatal", "msg": "x", "error": "too many learner members in cluster"}
    with pytest.raises(CannotBootError, match=r"Install etcd 3\.5\.26"):
        await make_member(tmp_path, output).run()
