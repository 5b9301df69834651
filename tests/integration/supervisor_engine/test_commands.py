"""Tests for reload and stop commands, and for children that outlive the main process."""

import os
import signal
import socket
from dataclasses import replace
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.rules.lifecycle import reloads
from swarmd.rules.replicas import traits
from tests.fakes.running_node import is_alive
from tests.support.servers.host_engine import (
    HostEngine,
    first_line,
    host_task,
    task_pid,
    wait_exit_error,
)
from workers.agent.executors.errors import ExecutorError
from workers.agent.executors.supervisor import survivors
from workers.agent.executors.supervisor.controller import SupervisorController
from workers.agent.executors.supervisor.link import Link

pytestmark = pytest.mark.timeout(60)
as_root = pytest.mark.skipif(os.getuid() != 0, reason="needs root")
UNUSED_PID = 1 << 22
HOUR = times.duration(3600)
STOP, RELOAD = "swarmd.stop-command", "swarmd.reload-command"
SERVER = """
trap 'echo reloaded' HUP; trap 'echo quit; exit' USR1; trap 'echo terminated; exit' TERM
echo ready; while :; do sleep 0.02; done
"""
ANNOUNCE = """python3 -Sc "
import os, socket
address = os.environ['NOTIFY_SOCKET']
socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'MAINPID=$pid\\nREADY=1', address)"
"""
# After the stop signal, the worker finishes its job as soon as the file exists.
WORKER = """
trap 'until [ -e "$0" ]; do sleep 0.02; done; echo finished; exit' TERM
echo $$; while :; do sleep 0.02; done
"""
MASTER = 'trap "exit 0" USR1; sh -c "$0" "$1" & wait'


async def words(controller: SupervisorController) -> list[str]:
    options = api.LogSubscriptionOptions(streams=[api.LogStream.LOG_STREAM_STDOUT])
    return b"".join([line.data async for line in controller.logs(options)]).decode().split()


@pytest.fixture
def short_wait(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(survivors, "WAIT_SECONDS", 0.05)


@as_root
@pytest.mark.parametrize("sandbox", ["false", "true"])
async def test_commands_get_the_main_pid(engine: HostEngine, sandbox: str) -> None:
    for launcher, label in (
        ('exec sh -c "$0"', "plain"),
        ('sh -c "while [ -e /proc/$$ ]; do :; done; $0" &', "swarmd.wait-for-children"),
        (f'sh -c "$0" & pid=$!; {ANNOUNCE} wait', "swarmd.notify"),
        (f'pid=1; {ANNOUNCE} exec sh -c "$0"', "swarmd.notify"),  # not a process of the task
    ):
        stop = (
            "kill -USR1 $MAINPID; while grep -q 'State:.[RSD]' /proc/$MAINPID/status; do :; done;"
            " echo $(id -un) $PWD $COLOR"
        )
        labels = {"swarmd.sandbox": sandbox, label: "true", STOP: stop, RELOAD: "kill -1 $MAINPID"}
        controller = await engine.start_task(
            "sh",
            "-c",
            launcher,
            SERVER,
            labels=labels,
            user="nobody",
            dir="/usr",
            env=["COLOR=red"],
        )
        await first_line(controller)
        await controller.run_reload_command()
        await controller.shutdown()
        assert ["ready", "reloaded", "quit", "nobody", "/usr", "red"] == await words(controller)
        assert "" == await controller.stop_problem()


@as_root
async def test_reload_waits_for_the_successor_of_an_exited_launcher(
    engine: HostEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    labels = {"swarmd.sandbox": "true", RELOAD: "kill -1 $MAINPID"}
    controller = await engine.start_task("sh", "-c", SERVER, labels=labels, user="nobody")
    await first_line(controller)
    current = Link.status

    async def outdated(link: Link, task_id: str):
        monkeypatch.setattr(Link, "status", current)
        return replace(await current(link, task_id), pid=UNUSED_PID)

    monkeypatch.setattr(Link, "status", outdated)
    await controller.run_reload_command()


async def test_stop_signal_follows_the_command_for_any_client(engine: HostEngine) -> None:
    controller = await engine.start_task("sh", "-c", SERVER, labels={STOP: "echo no; exit 3"})
    await first_line(controller)
    name = (await controller.container_status()).container_id
    async with engine.client() as client:
        await client.call("supervisor.stopProcess", name, False)
    await controller.shutdown()
    assert ["ready", "no", "terminated"] == await words(controller)
    assert "the stop command exited with 3" == await controller.stop_problem()


async def test_hanging_stop_command_ends_with_the_grace_period(engine: HostEngine) -> None:
    controller = await engine.start_task(
        *("sh", "-c", "trap '' TERM; echo ready; sleep 600"),
        labels={STOP: "sleep 600"},
        stop_grace_period=times.duration(0.3),
    )
    await first_line(controller)
    await controller.shutdown()
    expected = "the stop command timed out; killed after the stop grace period (0.3s)"
    assert expected == await controller.stop_problem()


async def test_hanging_reload_command_leaves_the_task_running(
    engine: HostEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(reloads, "COMMAND_TIMEOUT", 1)
    controller = await engine.start_task("sleep", "600", labels={RELOAD: "echo busy; sleep 600"})
    with pytest.raises(ExecutorError, match="reload command timed out after 1s; output: busy"):
        await controller.run_reload_command()
    assert is_alive(await task_pid(controller))


@pytest.mark.usefixtures("short_wait")
async def test_worker_finishes_its_job_after_the_exit_is_reported(
    engine: HostEngine, tmp_path: Path
) -> None:
    controller = await engine.start_task(
        "sh", "-c", MASTER, WORKER, str(tmp_path / "go"), stop_grace_period=HOUR
    )
    worker = int(await first_line(controller))
    await controller.signal(signal.SIGUSR1)
    await controller.wait()
    assert is_alive(worker)
    (tmp_path / "go").touch()
    await controller.shutdown()
    assert [str(worker), "finished"] == await words(controller)


@pytest.mark.usefixtures("short_wait")
async def test_exclusive_task_ends_only_with_its_last_process(engine: HostEngine) -> None:
    task = host_task("sh", "-c", MASTER, WORKER, "/none", stop_grace_period=times.duration(0.5))
    task.service_annotations.labels["swarmd.node-loss"] = "never"
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    worker = int(await first_line(controller))
    await controller.signal(signal.SIGKILL)
    assert 137 == (await wait_exit_error(controller)).code
    assert not is_alive(worker)
    assert (await controller.stop_problem()).startswith("child processes were killed")


@pytest.mark.parametrize("label", ["data-directory", "state-directory"])
def test_runs_with_data_do_not_overlap(label: str) -> None:
    assert traits.of_task(host_task("db", labels={f"swarmd.{label}": "true"})).must_finish


async def test_busy_worker_of_a_killed_master_releases_the_port(engine: HostEngine) -> None:
    script = (
        "import os, signal, socket; signal.signal(signal.SIGTERM, signal.SIG_IGN);"
        "server = socket.create_server(('127.0.0.1', 0));"
        "os.fork() or print(server.getsockname()[1], flush=True); signal.pause()"
    )
    controller = await engine.start_task("python3", "-c", script, stop_grace_period=HOUR)
    port = int(await first_line(controller))
    await controller.signal(signal.SIGKILL)
    assert 137 == (await wait_exit_error(controller)).code
    socket.create_server(("127.0.0.1", port)).close()
