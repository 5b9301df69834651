"""A copy of a state directory leaves the original's node and programs alone."""

import subprocess

import pytest

from swarmd.errors import ExitStatus
from tests.support.nodes.cluster import RealNode, wait
from tests.support.versions.start_methods import copies, idle_command, start_program

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]


@pytest.fixture
def copy():
    with RealNode() as node:
        yield node


def copy_state(node, copy):
    subprocess.run(["cp", "-a", node.state_dir, copy.state_dir], check=True)


@pytest.mark.parametrize("method", ["run", "start"])
def test_copy_runs_and_stops_only_its_own_programs(node, copy, method):
    getattr(node, method)()
    pid = start_program(node, "bot")
    node.swarmd("stop")
    copy_state(node, copy)
    # As in a snapshot of hard links.
    (socket,) = copy.state_dir.rglob("supervisord.sock")
    socket.unlink()
    socket.hardlink_to(node.state_dir / socket.relative_to(copy.state_dir))
    getattr(copy, method)()
    wait(lambda: len(copies(node, "bot")) == 2, "the copy's own program")
    assert copy.swarmd("stop", "--tasks").returncode == 0
    assert copies(node, "bot") == {pid}
    assert not node.pid


def test_commands_for_the_copy_do_not_reach_the_original(node, copy):
    node.start()
    pid, parent = start_program(node, "bot"), node.pid
    copy_state(node, copy)
    assert copy.swarmd("stop", "--tasks").stdout == "swarmd is not running\n"
    assert copy.swarmd("stop", "bot").returncode == ExitStatus.FAILED
    assert (copies(node, "bot"), node.pid) == ({pid}, parent)


def test_copy_with_an_at_most_one_task_does_not_start(node, copy):
    node.run()
    flags = "--name=db", "--node-loss=at-most-one"
    result = node.ctl("service", "create", *flags, "host", *idle_command(node, "db"))
    assert result.returncode == 0, result.stderr
    (pid,) = node.settled().values()
    node.swarmd("stop")
    copy_state(node, copy)
    status, line = copy.run_until_exit()
    assert status == ExitStatus.CANNOT_BOOT
    assert f"is a copy of {node.state_dir}" in line
    assert copies(node, "db") == {pid}


def test_moved_directory_keeps_its_programs(node, copy):
    node.run()
    pid = start_program(node, "bot")
    node.swarmd("stop")
    node.state_dir.rename(copy.state_dir)
    copy.start()
    start_program(copy, "later")
    assert copies(node, "bot") == {pid}
