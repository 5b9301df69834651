"""The parent distinguishes a subprocess that gets little CPU time from one that is stuck."""

import asyncio
import os
import signal
from pathlib import Path

import pytest

from swarmd.supervision import template, template_process
from tests.fakes.running_node import SHORT_TIMEOUTS, RunningNode, is_alive
from tests.support.host import cgroups
from tests.support.host.polling import eventually
from workers.agent.executors.supervisor import private_supervisord
from workers.agent.executors.supervisor.messages import Limits


def test_starting_subprocesses_are_not_killed(tmp_path):
    with cgroups.limited(Limits(cpus=0.1)) as cgroup:
        node = RunningNode(tmp_path, limits={"start_seconds": 2})
        node.argv = cgroups.wrap(cgroup, node.argv)
        with node:
            eventually(lambda: node.report.get("ready") or node.worker("agent")["restarts"], 90)
            assert [] == [line for line in node.lines if "unresponsive" in line]


def test_busy_subprocess_is_not_killed(tmp_path):
    with (
        cgroups.limited(Limits(cpus=0.05)) as cgroup,
        RunningNode(tmp_path, limits=SHORT_TIMEOUTS) as node,
    ):
        node.wait_ready()
        cgroups.join(cgroup, pid := node.worker_pid("agent"))
        os.kill(pid, signal.SIGUSR2)
        eventually(lambda: "agent computed" in node.journal or not is_alive(pid))
        assert is_alive(pid)


@pytest.mark.parametrize("fault", [signal.SIGUSR1, signal.SIGALRM], ids=["hangs", "spins"])
def test_stuck_subprocess_is_replaced(tmp_path, fault):
    with (
        cgroups.limited(Limits(cpus=0.3)) as cgroup,
        RunningNode(tmp_path, limits=SHORT_TIMEOUTS) as node,
    ):
        node.wait_ready()
        cgroups.join(cgroup, pid := node.worker_pid("agent"))
        os.kill(pid, fault)
        node.wait_restarted("agent", pid)


def test_template_finishes_its_imports(monkeypatch, caplog):
    async def prepare():
        server = template.Template(os.environ)
        await server.prepare("workers.agent")
        server.close()

    with cgroups.limited(Limits(cpus=0.08)) as cgroup:
        monkeypatch.setattr(template, "_IMPORT_SECONDS", 4)
        monkeypatch.setattr(template_process, "_ARGV", cgroups.wrap(cgroup, template_process._ARGV))
        asyncio.run(prepare())
    assert "cannot fork" not in caplog.text


async def test_supervisord_is_not_killed_while_it_starts(monkeypatch):
    command = private_supervisord.python_command("supervisor.supervisord", "--version")
    with cgroups.limited(Limits(cpus=0.05)) as cgroup:
        monkeypatch.setattr(private_supervisord, "_START_TIMEOUT", 1)
        monkeypatch.setattr(
            private_supervisord, "python_command", lambda *_: cgroups.wrap(cgroup, command)
        )
        monkeypatch.setattr(private_supervisord, "_write_config", str)
        await private_supervisord.start(Path("unused"))
