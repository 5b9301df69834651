"""A three-manager cluster loses no writes with slow disks, clock jumps or expired certificates."""

import asyncio
import contextlib
import os
import shutil
import signal
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.api.enums import ANY_ACTION
from swarmd.ctl.client.connection import Settings, connect
from swarmd.state.state_dir import StateDir
from tests.faults.quorum.conftest import QuorumCluster
from tests.support.consistency.quorum import etcd_pid, node_id
from tests.support.faults.shifted_clock import skip_reason as clock_skip_reason
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

_SLUGGISH_SECONDS = 1.0  # tolerated by default
_SLOW_SECONDS = 3.5  # above the election timeout and etcd's slow disk threshold
_HOUR, _DAY = 3_600, 86_400


@pytest.fixture(scope="module", autouse=True)
def _clear_logs(cluster: QuorumCluster) -> None:
    """Ignore log output from earlier modules."""
    for node in cluster.nodes:
        node.clear_log()


@contextlib.contextmanager
def slow_disk(*nodes: RealNode, seconds: float = _SLOW_SECONDS) -> Iterator[None]:
    """Delay every fsync of the nodes' etcd servers."""
    if shutil.which("strace") is None:
        pytest.skip("not installed: strace")
    delay = f"inject=fdatasync,fsync:delay_enter={round(seconds * 1e6)}"
    strace = ["strace", "-f", "-qq", "-e", "trace=fdatasync,fsync", "-e", delay, "-o", "/dev/null"]
    pids = [etcd_pid(node) for node in nodes]
    tracers = [subprocess.Popen([*strace, "-p", str(pid)]) for pid in pids]
    try:
        wait(lambda: all(map(_is_traced, pids)), "strace to attach")
        yield
    finally:
        for tracer in tracers:
            tracer.terminate()  # strace detaches and etcd keeps running
            tracer.wait(30)


def _is_traced(pid: int) -> bool:
    return "TracerPid:\t0\n" not in Path(f"/proc/{pid}/status").read_text()


def test_slow_follower_disk_does_not_block_writes(managers: QuorumCluster) -> None:
    slow, leader = managers.wait_raft_follower(), managers.leader
    with managers.load(nodes=managers.others(slow)) as load, slow_disk(slow):
        load.wait_written(60)
        assert node_id(leader) == managers.leader_at(managers.others(slow))
    load.check()


def test_slow_leader_disk_loses_no_writes(
    managers: QuorumCluster,
) -> None:
    leader = managers.leader
    with managers.load(timeout=60) as load:
        with slow_disk(leader):
            load.wait_written(6, 120)
        load.wait_written(10)
    load.check()


def test_read_through_a_follower_is_not_older_than_its_watch(managers: QuorumCluster) -> None:
    """The leader's slow disk makes the follower apply the write first."""
    follower, leader = managers.wait_raft_follower(), managers.leader

    async def read_after_event() -> list[str]:
        async with connect(Settings(follower.socket)) as control:
            request = api.WatchRequest(entries=[{"kind": "config", "action": ANY_ACTION}])
            events = aiter(control.watch.Watch(request))
            await anext(events)
            spec = api.ConfigSpec(annotations={"name": "watched"}, data=b"x")
            write = control.api.CreateConfig(api.CreateConfigRequest(spec=spec))
            await anext(events)
            listed = await control.api.ListConfigs(api.ListConfigsRequest())
            await write
            return [config.spec.annotations.name for config in listed.configs]

    with slow_disk(leader, seconds=_SLUGGISH_SECONDS):
        assert "watched" in asyncio.run(read_after_event())


def test_leader_survives_sluggish_disks(managers: QuorumCluster) -> None:
    def count(text: str) -> int:
        return sum(node.log.count(text) for node in managers.nodes)

    managers.wait_raft_transfer()
    events = ("this manager is the leader", "no quorum", "lost the quorum")
    before = list(map(count, events))
    with managers.load() as load:
        with slow_disk(*managers.nodes, seconds=_SLUGGISH_SECONDS):
            load.wait_written(6)
        load.wait_written(10)
    load.check()
    assert before == list(map(count, events))


def test_disks_too_slow_for_quorum_lose_no_writes_and_are_logged(
    managers: QuorumCluster,
) -> None:
    with managers.load() as load:
        with slow_disk(*managers.nodes[:2]):
            time.sleep(3 * _SLOW_SECONDS)  # Raft can rarely keep a leader in this state
        load.wait_written(10)
    load.check()
    lines = [line for node in managers.nodes for line in node.log.splitlines()]
    slow = [line for line in lines if "the disk is slow" in line]
    assert 1 <= len(slow) <= 2 * len(managers.nodes), "each manager warns at most once a minute"


@pytest.mark.parametrize("which", ["leader", "follower"])
def test_clock_jump_keeps_leader_and_certificate(managers: QuorumCluster, which: str) -> None:
    if clock_skip_reason():
        pytest.skip(clock_skip_reason())
    leader = managers.leader
    node = leader if which == "leader" else managers.followers[0]
    certificate = StateDir(node.state_dir).node_certificate.read_bytes()
    with managers.load() as load:
        for seconds in (_HOUR, -_HOUR, _DAY, -_DAY, 0):
            managers.clocks[node].shift(seconds)
            load.wait_written(20)
            if seconds == _HOUR:
                wait(lambda: "system clock jumped" in node.log, "the clock warning")
            assert node_id(leader) == managers.leader_id
            if node is leader:
                assert seconds == pytest.approx(clock_offset(leader), abs=60)
    load.check()
    assert certificate == StateDir(node.state_dir).node_certificate.read_bytes()


def test_managers_recover_after_certificates_expire_while_stopped(
    managers: QuorumCluster,
) -> None:
    if clock_skip_reason():
        pytest.skip(clock_skip_reason())
    for days in (120, 0):  # back at day 0, the renewed certificates are not yet valid
        for node in managers.nodes:
            os.kill(node.pid, signal.SIGTERM)
        wait(lambda: not any(node.is_locked() for node in managers.nodes), "all nodes to stop")
        for node in managers.nodes:
            managers.clocks[node].shift(days * _DAY)
            node.spawn()
        wait(lambda: all(node.is_ready() for node in managers.nodes), "every node ready")


def clock_offset(node: RealNode) -> float:
    """Return how far the node's object timestamps are ahead of the real time."""
    spec = api.ConfigSpec(annotations=api.Annotations(name=f"at-{time.time_ns()}"), data=b"x")
    config = node.call("CreateConfig", api.CreateConfigRequest(spec=spec)).config
    return times.seconds(config.meta.created_at) - time.time()
