"""Locking, unlocking and unlock key rotation on a real node."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator

import pytest

from swarmd.security import key_file, unlock_key
from swarmd.state.state_dir import StateDir
from tests.support.consistency.quorum import WRONG_KEY
from tests.support.nodes.cluster import RealNode, wait


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    """Provide a running, unlocked node. Each test must leave it in that state."""
    with RealNode("--autolock") as node:
        node.run()
        yield node


def get_unlock_key(node: RealNode) -> str:
    """Return the unlock key once the node key is encrypted with it."""
    result = node.ctl("cluster", "unlock-key")
    assert 0 == result.returncode, result.stderr
    match = re.search(r"SWMKEY-1-\S+", result.stdout)
    assert match, result.stdout
    wait_encrypted(node, match[0])
    return match[0]


def wait_encrypted(node: RealNode, key: str) -> None:
    path = StateDir(node.state_dir).node_key

    def can_decrypt() -> bool:
        if not key_file.is_encrypted(path) or b"raft-dek-pending" in path.read_bytes():
            return False
        try:
            key_file.unlock(path, unlock_key.parse(key))
        except key_file.LockedError:
            return False
        return True

    wait(can_decrypt, "encryption with the unlock key")


def unlock(node: RealNode, key: str) -> "subprocess.CompletedProcess[str]":
    return node.swarmd("unlock", stdin=f"{key}\n")


def stop(node: RealNode) -> None:
    os.kill(node.pid, signal.SIGTERM)
    assert 0 == node.wait_exit(), node.log


def start_locked(node: RealNode) -> None:
    """Start the node and wait until it reports that it is locked."""
    process = node.spawn()
    wait(lambda: node.report.get("phase") == "locked" or process.poll() is not None, "locked")
    assert process.poll() is None, node.log
    wait(node.socket.exists, "its control socket")


def test_locked_node_waits_for_unlock_key(node: RealNode) -> None:
    service = node.create_service("sleep", "1000")
    pids = node.wait_running(service, 1)
    key = get_unlock_key(node)
    stop(node)

    start_locked(node)
    status = node.swarmd("status")
    assert 4 == status.returncode
    assert "LOCKED" in status.stdout
    refused = node.ctl("node", "ls")
    assert "locked: unlock it with `swarmd unlock`" in refused.stderr

    wrong = unlock(node, WRONG_KEY)
    assert (1, "Error: wrong unlock key\n") == (wrong.returncode, wrong.stderr)
    assert 1 == unlock(node, "no key at all").returncode
    assert "locked" == node.report["phase"]

    result = unlock(node, key)
    assert (0, "unlocked\n") == (result.returncode, result.stdout), result.stderr
    node.wait_ready()
    assert pids == node.wait_running(service, 1)
    assert "not locked" in unlock(node, key).stderr
    check_subprocess_crashes_do_not_lock(node)
    assert pids == node.wait_running(service, 1)
    assert key not in node.log


def check_subprocess_crashes_do_not_lock(node: RealNode) -> None:
    for name in ("manager", "agent"):
        pid = node.worker_pid(name)
        os.kill(pid, signal.SIGKILL)
        node.wait_ready(without=pid)
    assert "locked" != node.report["phase"]


def test_unlock_key_option_unlocks_only_with_correct_key(node: RealNode) -> None:
    key, options = get_unlock_key(node), node.options
    stop(node)
    node.options = (*options, f"--unlock-key={key}")
    node.run()
    stop(node)
    node.options = (*options, f"--unlock-key={WRONG_KEY}")
    start_locked(node)
    assert "wrong unlock key" in node.report["reason"]
    assert 0 == unlock(node, key).returncode
    node.wait_ready()
    node.options = options


def test_rotated_unlock_key_is_rejected(node: RealNode) -> None:
    first = get_unlock_key(node)
    assert 0 == node.ctl("cluster", "update", "--rotate-unlock-key").returncode
    second = get_unlock_key(node)
    assert first != second
    pid = node.worker_pid("manager")
    os.kill(pid, signal.SIGKILL)
    node.wait_ready(without=pid)
    stop(node)
    assert_key_not_on_disk(node, second)

    start_locked(node)
    assert "wrong unlock key" in unlock(node, first).stderr
    assert 0 == unlock(node, second).returncode
    node.wait_ready()


def assert_key_not_on_disk(node: RealNode, key: str) -> None:
    """Check that no state file contains the unlock key, encoded or raw."""
    raw = unlock_key.parse(key)
    for path in node.state_dir.rglob("*"):
        if path.is_file():
            content = path.read_bytes()
            assert key.encode() not in content
            assert raw not in content


def test_autolock_can_be_toggled_at_runtime(node: RealNode) -> None:
    options, node.options = node.options, ()
    assert 0 == node.ctl("cluster", "update", "--no-autolock").returncode
    wait(lambda: not key_file.is_encrypted(StateDir(node.state_dir).node_key), "an unencrypted key")
    assert "not auto-locked" in node.ctl("cluster", "unlock-key").stdout
    stop(node)
    node.run()
    result = node.ctl("cluster", "update", "--autolock")
    assert 0 == result.returncode, result.stderr
    assert get_unlock_key(node) in result.stdout
    node.options = options
