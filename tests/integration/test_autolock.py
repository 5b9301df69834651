"""A real node that locks: what it says, what opens it, and what a crash does not forget."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator

import pytest

from swarmd.security import key_file, unlock_key
from swarmd.state.state_dir import StateDir
from tests.support.cluster import RealNode, wait

WRONG_KEY = unlock_key.encode(b"x" * 32)


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    """It runs, unlocked, when a test begins and when it ends."""
    with RealNode("--autolock") as node:
        node.run()
        yield node


def key_of(node: RealNode) -> str:
    """The unlock key, once the files are under it."""
    done = node.ctl("cluster", "unlock-key")
    assert 0 == done.returncode, done.stderr
    found = re.search(r"SWMKEY-1-\S+", done.stdout)
    assert found, done.stdout
    wait_sealed(node, found[0])
    return found[0]


def wait_sealed(node: RealNode, key: str) -> None:
    path = StateDir(node.state_dir).node_key

    def opens() -> bool:
        if not key_file.is_encrypted(path) or b"raft-dek-pending" in path.read_bytes():
            return False
        try:
            key_file.unlock(path, unlock_key.parse(key))
        except key_file.LockedError:
            return False
        return True

    wait(opens, "sealed under that key")


def unlock(node: RealNode, key: str) -> "subprocess.CompletedProcess[str]":
    return node.swarmd("unlock", stdin=f"{key}\n")


def stop(node: RealNode) -> None:
    os.kill(node.pid, signal.SIGTERM)
    assert 0 == node.wait_exit(), node.log


def locked(node: RealNode) -> None:
    """The node, stopped and started again, waits for its key."""
    process = node.spawn()
    wait(lambda: node.report.get("phase") == "locked" or process.poll() is not None, "locked")
    assert process.poll() is None, node.log
    wait(node.socket.exists, "its control socket")


def test_a_locked_node_waits_for_its_key_and_says_so(node: RealNode) -> None:
    service = node.create_service("sleep", "1000")
    pids = node.wait_running(service, 1)
    key = key_of(node)
    stop(node)

    locked(node)
    status = node.swarmd("status")
    assert 4 == status.returncode
    assert "LOCKED" in status.stdout
    refused = node.ctl("node", "ls")
    assert "locked: unlock it with `swarmd unlock`" in refused.stderr

    wrong = unlock(node, WRONG_KEY)
    assert (1, "Error: wrong unlock key\n") == (wrong.returncode, wrong.stderr)
    assert 1 == unlock(node, "no key at all").returncode
    assert "locked" == node.report["phase"]

    done = unlock(node, key)
    assert (0, "unlocked\n") == (done.returncode, done.stdout), done.stderr
    node.wait_ready()
    assert pids == node.wait_running(service, 1)
    assert "not locked" in unlock(node, key).stderr
    a_crash_of_its_workers_asks_nobody(node)
    assert pids == node.wait_running(service, 1)
    assert key not in node.log


def a_crash_of_its_workers_asks_nobody(node: RealNode) -> None:
    for worker in ("manager", "agent"):
        pid = node.worker_pid(worker)
        os.kill(pid, signal.SIGKILL)
        node.wait_ready(without=pid)
    assert "locked" != node.report["phase"]


def test_a_key_given_at_the_start_opens_and_a_wrong_one_waits_for_another(node: RealNode) -> None:
    key, options = key_of(node), node.options
    stop(node)
    node.options = (*options, f"--unlock-key={key}")
    node.run()
    stop(node)
    node.options = (*options, f"--unlock-key={WRONG_KEY}")
    locked(node)
    assert "wrong unlock key" in node.report["reason"]
    assert 0 == unlock(node, key).returncode
    node.wait_ready()
    node.options = options


def test_an_unlock_key_that_was_replaced_opens_nothing(node: RealNode) -> None:
    first = key_of(node)
    assert 0 == node.ctl("cluster", "update", "--rotate-unlock-key").returncode
    second = key_of(node)
    assert first != second
    pid = node.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=pid)
    stop(node)
    nothing_on_its_disk_opens_it(node, second)

    locked(node)
    assert "wrong unlock key" in unlock(node, first).stderr
    assert 0 == unlock(node, second).returncode
    node.wait_ready()


def nothing_on_its_disk_opens_it(node: RealNode, key: str) -> None:
    """The data key in the clear of the first moments is worth nothing any more."""
    raw = unlock_key.parse(key)
    for path in node.state_dir.rglob("*"):
        if path.is_file():
            content = path.read_bytes()
            assert key.encode() not in content
            assert raw not in content


def test_the_lock_comes_and_goes_while_the_node_runs(node: RealNode) -> None:
    options, node.options = node.options, ()
    assert 0 == node.ctl("cluster", "update", "--no-autolock").returncode
    wait(lambda: not key_file.is_encrypted(StateDir(node.state_dir).node_key), "open")
    assert "not auto-locked" in node.ctl("cluster", "unlock-key").stdout
    stop(node)
    node.run()
    shown = node.ctl("cluster", "update", "--autolock")
    assert 0 == shown.returncode, shown.stderr
    assert key_of(node) in shown.stdout
    node.options = options
