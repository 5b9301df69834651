"""Host processes when supervisord, its zygote or the agent is killed or hangs."""

import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator, Iterator
from pathlib import Path

import psutil
import pytest

from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import freeze, is_alive
from tests.support.servers.host_engine import (
    HostEngine,
    eventually,
    first_line,
    host_engine,
    host_task,
    poll_until,
    state_directory,
    supervisorctl,
    task_pid,
)
from workers.agent.executors.errors import ExecutorError, ExitError, GoneError
from workers.agent.executors.supervisor.plugin.spawner import BURST_STARTS

pytestmark = [pytest.mark.faults, pytest.mark.timeout(60)]

# Forks a child into a new session. With "clean", the child clears its environment.
FORKS = """
import os, sys, time
if os.fork() == 0:
    os.setsid()
    clean = {} if sys.argv[2] == "clean" else os.environ
    os.execve("/bin/sh", ["sh", "-c", f"echo $$ > {sys.argv[1]}; exec sleep 300"], clean)
time.sleep(300)
"""


@pytest.fixture
def state_dir() -> Iterator[StateDir]:
    with state_directory() as directory:
        yield directory


@pytest.fixture
async def engine(state_dir: StateDir) -> AsyncIterator[HostEngine]:
    async with host_engine(state_dir) as running:
        yield running


@pytest.mark.parametrize("marks", ["kept", "clean"])
async def test_killed_supervisord_leaves_no_orphans(
    engine: HostEngine, tmp_path: Path, marks: str
) -> None:
    file = tmp_path / "pid"
    controller = await engine.start_task("python3", "-c", FORKS, str(file), marks)
    assert await eventually(lambda: file.exists() and file.read_text().strip() != "")
    main, escaped = (await controller.container_status()).pid, int(file.read_text())
    waiter = asyncio.create_task(controller.wait())
    killed = engine.pid
    os.kill(killed, signal.SIGKILL)
    assert await eventually(lambda: not is_alive(main))  # killed by the parent-death signal
    with pytest.raises(GoneError):
        await waiter
    assert killed != engine.pid  # the replacement kills orphans before it serves requests
    assert not is_alive(escaped)
    await (await engine.start_task("true")).wait()


async def test_task_is_not_restarted_by_new_supervisord(engine: HostEngine) -> None:
    task = host_task("sleep", "60")
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    waiter = asyncio.create_task(controller.wait())
    os.kill(engine.pid, signal.SIGKILL)
    with pytest.raises(GoneError):
        await waiter
    with pytest.raises(GoneError):
        await engine.controller(task).prepare()


async def test_tasks_start_after_supervisord_reload(engine: HostEngine) -> None:
    controller = await engine.start_task("sleep", "60")
    pid, supervisord = (await controller.container_status()).pid, engine.pid
    waiter = asyncio.create_task(controller.wait())
    supervisorctl(engine.state_dir.supervisor, "reload")
    with pytest.raises((GoneError, ExitError)):  # depends on whether the exit was reported in time
        await waiter
    assert not is_alive(pid)
    assert "started\n" == await engine.run_task("echo", "started")
    assert supervisord == engine.pid


async def test_tasks_survive_agent_exit(state_dir: StateDir) -> None:
    async with host_engine(state_dir) as first:
        controller = await first.start_task("sleep", "60")
        pid = (await controller.container_status()).pid
    assert is_alive(pid)


async def test_stop_completes_while_agent_is_down(state_dir: StateDir) -> None:
    task = host_task("sh", "-c", "trap '' TERM; while :; do sleep 0.05; done")
    task.spec.container.stop_grace_period.FromMilliseconds(500)
    async with host_engine(state_dir) as first:
        await first.controller(task).prepare()
        await first.controller(task).start()
        async with first.client() as client:
            await client.stop(task.id)
    async with host_engine(state_dir) as second:
        with pytest.raises(ExitError, match="SIG"):
            await second.controller(task).wait()


async def test_agent_notices_a_task_that_another_client_has_removed(engine: HostEngine) -> None:
    task = host_task("sleep", "60")
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    async with engine.client() as client:
        # These calls block the event loop, so the executor misses every change in between.
        client._call("swarmd.removeTasks", (json.dumps([task.id]),))
        assert poll_until(lambda: task.id not in client._call("swarmd.getChanges", ("", 0, "")), 30)
    with pytest.raises(GoneError):
        async with asyncio.timeout(30):
            await controller.wait()


async def start_zygote(engine: HostEngine) -> tuple[psutil.Process, list[int]]:
    """Start a burst of tasks, and return the zygote and their PIDs."""
    controllers = [await engine.prepare_task("sleep", "60") for _ in range(2 * BURST_STARTS)]
    for controller in controllers:
        await controller.start()
    pids = [await task_pid(controller) for controller in controllers]
    (zygote,) = (child for child in psutil.Process(engine.pid).children() if child.pid not in pids)
    return zygote, pids


async def test_zygote_exits_after_a_burst(engine: HostEngine) -> None:
    zygote, pids = await start_zygote(engine)
    assert await eventually(lambda: not is_alive(zygote.pid), 30)
    await (await engine.start_task("true")).wait()
    assert set(pids) == {child.pid for child in psutil.Process(engine.pid).children()}


async def test_killed_zygote_is_replaced(engine: HostEngine) -> None:
    zygote, pids = await start_zygote(engine)
    zygote.kill()
    assert await eventually(lambda: not is_alive(zygote.pid))
    for _ in range(2):
        await (await engine.start_task("true")).wait()
    assert all(map(is_alive, pids))


async def test_hung_zygote_fails_one_start_and_is_replaced(engine: HostEngine) -> None:
    zygote, pids = await start_zygote(engine)
    zygote.suspend()
    with pytest.raises(ExecutorError, match="cannot start: unknown error during fork"):
        await engine.start_task("sleep", "60")
    await (await engine.start_task("true")).wait()
    assert not is_alive(zygote.pid)
    assert all(map(is_alive, pids))


async def test_executor_waits_for_suspended_supervisord(engine: HostEngine) -> None:
    script = "trap 'exit 4' USR1; echo ready; while :; do sleep 0.05; done"
    controller = await engine.start_task("sh", "-c", script)
    await first_line(controller)
    pid = await task_pid(controller)
    freeze(engine.pid)
    os.kill(pid, signal.SIGUSR1)
    assert await eventually(lambda: not is_alive(pid))
    waiter = asyncio.create_task(controller.wait())
    await asyncio.sleep(1)
    assert not waiter.done()
    os.kill(engine.pid, signal.SIGCONT)
    with pytest.raises(ExitError) as caught:
        await waiter
    assert 4 == caught.value.code


async def test_task_runs_if_log_file_is_unwritable(engine: HostEngine) -> None:
    controller = await engine.prepare_task("sh", "-c", "echo a; echo b; exit 6")
    log = engine.state_dir.tasks / controller._task.id / "stdout.log"
    log.mkdir()  # file permissions would not stop root
    await controller.start()
    with pytest.raises(ExitError, match="6"):
        await controller.wait()


async def test_task_killing_its_process_group_affects_no_others(
    engine: HostEngine,
) -> None:
    other = await engine.start_task("sleep", "60")
    controller = await engine.start_task("sh", "-c", "kill -9 0")
    with pytest.raises(ExitError, match="SIGKILL"):
        await controller.wait()
    assert is_alive((await other.container_status()).pid)
    assert is_alive(engine.pid)


async def test_fork_bomb_is_killed_with_its_task(engine: HostEngine) -> None:
    if os.getuid() != 0:
        pytest.skip("needs a pids limit")
    script = "while :; do (sleep 0.01; :) & done"
    controller = await engine.start_task("bash", "-c", script, pidsLimit=50)
    members = Path((await controller._link.status(controller._task.id)).cgroups[0])
    assert await eventually(lambda: len(members.read_text().split()) > 10)
    await controller.terminate()
    assert not members.exists()
