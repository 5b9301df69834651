"""Each program runs once, however the node starts."""

import itertools
import os
import signal
import sys

import psutil
import pytest

from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import freeze
from tests.support.nodes.cluster import wait
from tests.support.versions.start_methods import (
    METHODS,
    AnyStart,
    copies,
    idle_command,
    start_program,
    wait_replaced,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]
both_orders = pytest.mark.parametrize(("first", "second"), [("run", "start"), ("start", "run")])


@pytest.fixture
def host():
    with AnyStart() as node:
        yield node


@pytest.mark.parametrize(("first", "second"), list(itertools.product(METHODS, repeat=2)))
def test_next_start_adopts_the_programs(host, first, second):
    host.begin(first)
    bot = host.create_service(*idle_command(host, "bot"))
    (pid,) = host.wait_running(bot, 1).values()
    host.end()
    host.begin(second)
    host.wait_running(host.create_service(*idle_command(host, "later")), 1)
    assert set(host.settled(bot).values()) == copies(host, "bot") == {pid}
    host.remove_service(bot)
    assert not copies(host, "bot")
    host.end()
    host.succeed("stop", "--tasks")
    assert not copies(host, "later")


def test_state_directory_can_have_two_names(host):
    host.begin("run")
    pid = start_program(host, "bot")
    host.end()
    (host.root / "link").symlink_to(host.state_dir)
    host.state_dir = host.root / "link"
    host.begin("start")
    start_program(host, "later")
    assert copies(host, "bot") == {pid}
    host.succeed("stop", "--tasks")
    wait(lambda: not host.processes(), "all processes to exit")


def kill_supervisord_of_a_wrapped_program(host):
    """Return the child process, which survives."""
    wrapper = f"import subprocess; subprocess.run({idle_command(host, 'child')})"
    (pid,) = host.wait_running(host.create_service(sys.executable, "-c", wrapper), 1).values()
    child, main = wait_replaced(host, "child", ()), psutil.Process(pid)
    host.end()
    main.parent().kill()
    wait(lambda: psutil.Process(child).ppid() != pid, "the wrapper to exit")
    return child


@both_orders
def test_children_of_a_killed_supervisord_end_before_the_next_copy(host, first, second):
    host.begin(first)
    child = kill_supervisord_of_a_wrapped_program(host)
    host.begin(second)
    wait_replaced(host, "child", [child])


def test_stop_with_tasks_ends_the_children_of_a_killed_supervisord(host):
    host.begin("start")
    kill_supervisord_of_a_wrapped_program(host)
    host.succeed("stop", "--tasks")
    assert not copies(host, "child")


@both_orders
def test_programs_return_if_the_adopted_supervisord_is_killed(host, first, second):
    host.begin(first)
    pid = start_program(host, "bot")
    host.end()
    host.begin(second)
    start_program(host, "later")
    assert copies(host, "bot") == {pid}
    psutil.Process(pid).parent().kill()
    wait_replaced(host, "bot", [pid])


@both_orders
def test_supervisord_without_a_socket_is_stopped_first(host, first, second):
    host.begin(first)
    pid = start_program(host, "bot")
    host.end()
    next(host.state_dir.rglob("supervisord.sock")).unlink()
    host.begin(second)
    wait_replaced(host, "bot", [pid])


def test_new_agent_starts_nothing_if_its_parent_has_no_socket(host):
    host.begin("start")
    pid = start_program(host, "bot")
    (host.state_dir / "supervisord.sock").unlink()
    os.kill(host.worker_pid("agent"), signal.SIGKILL)
    wait(lambda: "cannot start host processes" in str(host.report), "the problem")
    assert copies(host, "bot") == {pid}


def test_node_waits_for_a_hung_supervisord(host):
    host.begin("start")
    pid = start_program(host, "bot")
    host.end()
    freeze(host.supervisord_pid())
    host.begin("run")
    wait(lambda: "supervisord does not respond" in host.log, "the timeout")
    assert host.swarmd("status").returncode == 4
    assert not StateDir(host.state_dir).own_supervisord_socket.exists()
    os.kill(host.supervisord_pid(), signal.SIGCONT)
    start_program(host, "later")
    assert copies(host, "bot") == {pid}


def test_restart_starts_the_node_and_its_programs_after_stop_with_tasks(host):
    assert host.swarmd("restart").returncode == 1, "a mistyped directory must not become a node"
    host.begin("start")
    pid = start_program(host, "bot")
    host.succeed("stop", "--tasks")
    host.succeed("restart")
    wait_replaced(host, "bot", [pid])
