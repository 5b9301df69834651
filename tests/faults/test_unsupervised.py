"""The operator learns when nothing restarts a node's programs."""

import contextlib
import os
import re
import shutil
import signal

import pytest

from tests.support.manual.advice import follow
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.servers.webhook import webhook
from tests.support.versions.releases import install_release
from tests.support.versions.start_methods import (
    AnyStart,
    copies,
    idle_command,
    start_program,
    wait_replaced,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]


def test_ctrl_c_and_stop_report_the_programs_that_keep_running(node):
    warning = "1 process is still running, but nothing restarts it"
    process = node.run()
    start_program(node, "bot")
    node.run_until_exit()
    assert warning not in node.log, "the first node still supervises it"
    process.send_signal(signal.SIGINT)
    assert process.wait(30) == 0
    assert warning in node.log.splitlines()[-2]
    assert warning in node.swarmd("stop").stdout
    assert "still running" not in follow(node, node.log, "swarmd stop --tasks")
    assert not copies(node, "bot")


@pytest.fixture
def receiver():
    with webhook() as server:
        yield server


@pytest.fixture
def host(receiver):
    """Provide a node with alerts, whose installation a test can damage."""
    with AnyStart() as node:
        source = node.root / "source"
        for package in ("swarmd", "workers"):
            shutil.copytree(ROOT / package, source / package)
        shutil.copy(ROOT / "supervisord.conf", source)
        node.use(install_release(source, node.root / "release"))
        node.begin("start")
        node.ctl(
            "cluster", "update", f"--alert-webhook=http://{receiver.address}/"
        ).check_returncode()
        yield node


@contextlib.contextmanager
def damaged_agent(host, line):
    """Make the agent fail after a line of its main module."""
    path = host.root / "source/workers/agent/__main__.py"
    intact = path.read_text()
    assert line in intact
    path.write_text(intact.replace(line, f"{line}; import missing_library"))
    (host.root / "source/swarmd/__init__.py").touch()  # The template process reloads its modules.
    yield
    path.write_text(intact)


@pytest.mark.parametrize(
    ("line", "trigger", "event"),
    [
        ("import random", "kill", "node.down"),
        ("import random", "restart", "node.degraded"),
        ("link.report(Ready())", "kill", "node.degraded"),
    ],
    ids=["import", "import-after-restart", "after-registration"],
)
def test_failing_agent_leaves_the_manager_running_and_alerts(host, receiver, line, trigger, event):
    crashed, kept = start_program(host, "bot"), start_program(host, "kept")
    wait(lambda: "kept" in str(host.report["processes"]), "the agent's report")
    with damaged_agent(host, line):
        if trigger == "kill":
            os.kill(host.worker_pid("agent"), signal.SIGKILL)
        else:
            assert "missing_library" in host.swarmd("restart").stderr
        manager = host.worker_pid("manager")
        wait(lambda: event in receiver.events(), "the alert")
        assert any("a part of swarmd" in alert["text"] for alert in receiver.accepted)
        assert host.swarmd("status", "--check").returncode == 4
        os.kill(crashed, signal.SIGKILL)
    wait_replaced(host, "bot", [crashed])
    wait(lambda: host.swarmd("status", "--check").returncode == 0, "the recovery")
    wait(lambda: {"node.recovered", "node.problem-resolved"} & set(receiver.events()), "its alert")
    assert (host.worker_pid("manager"), copies(host, "kept")) == (manager, {kept})


def test_commands_report_no_success_without_the_agent(host):
    crashed = start_program(host, "crashed")
    start_program(host, "stopped")
    start_program(host, "removed")
    unpinned = host.create_service(*idle_command(host, "unpinned"))
    running = host.wait_running(unpinned, 1)
    with damaged_agent(host, "import random"):
        os.kill(host.worker_pid("agent"), signal.SIGKILL)
        wait(lambda: host.report["unsupervised"], "repeated failures")
        os.kill(crashed, signal.SIGKILL)
        wait(lambda: re.search("crashed +failed", host.swarmd("status").stdout), "the crash")
        assert host.swarmd("status", "crashed").returncode == 4
        assert re.search("error +node .*missing_library", host.swarmd("doctor").stdout)
        wait(lambda: "no other server" in host.tasks(unpinned)[0].status.err, "the kept task")
        screen = host.ctl("status", "stopped").stdout
        assert "swarmd is not supervising it" in screen
        assert "is down" not in screen
        for result in (host.swarmd("stop", "stopped"), host.swarmd("rm", "removed")):
            assert result.returncode == 1, result
    wait(lambda: not (copies(host, "stopped") or copies(host, "removed")), "the late effect")
    assert host.settled(unpinned) == running
