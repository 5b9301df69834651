"""Tasks tell the truth about their containers while Docker Engine is unreachable."""

import asyncio
import contextlib
import os
import signal
import subprocess
from collections.abc import AsyncIterator, Awaitable, Callable

import pytest

from swarmd import api
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.faults.disks import fill, tmpfs_mounts
from tests.support.servers.docker_engine import Dockerd, DockerEngine, docker_engine, tcp_proxy
from tests.support.servers.host_engine import eventually
from workers.agent.executors.docker import outages, processes
from workers.agent.executors.docker.controller import DockerController
from workers.agent.executors.docker.errors import EngineLostError
from workers.agent.executors.errors import ExitError, TemporaryError

pytestmark = pytest.mark.timeout(120)


@pytest.fixture(autouse=True)
def short_patience(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(outages, "UNSTARTED_SECONDS", 0.1)
    monkeypatch.setattr(outages, "UNCERTAIN_SECONDS", 0.1)


@contextlib.asynccontextmanager
async def killed(dockerd: Dockerd) -> AsyncIterator[None]:
    await asyncio.to_thread(dockerd.kill)
    try:
        yield
    finally:
        await asyncio.to_thread(dockerd.start)


async def retry(step: Callable[[], Awaitable[None]]) -> None:
    """Repeat a step after temporary errors, as a task manager does."""
    while True:
        with contextlib.suppress(TemporaryError):
            return await step()
        await asyncio.sleep(0.05)


async def running_task(controller: DockerController) -> api.Task:
    """Return the task as the agent would have saved it."""
    task = api.Task()
    task.CopyFrom(controller._task)
    task.status.state = api.TaskState.RUNNING
    task.status.container.CopyFrom(await controller.container_status())
    return task


async def wait_degraded(engine: DockerEngine, *, expected: bool = True) -> None:
    problems = engine.executor._problems
    async for _ in problems.changes:
        if (ProblemKind.CONTAINERS in problems.current) == expected:
            return


async def test_only_dead_and_unstarted_containers_are_lost(dockerd: Dockerd, state_dir) -> None:
    async with tcp_proxy(dockerd) as port:
        address = f"tcp://127.0.0.1:{port}"
        async with docker_engine(dockerd, state_dir, address=address) as engine:
            alive, dying = [await engine.start_task("sleep", "100") for _ in range(2)]
            unstarted = await engine.prepare_task("sleep", "100")
            pid = (await dying.container_status()).pid
            waits = [asyncio.create_task(retry(task.wait)) for task in (alive, dying)]
            async with killed(dockerd):
                await wait_degraded(engine)
                with pytest.raises(EngineLostError):
                    await retry(unstarted.start)
                assert not any(wait.done() for wait in waits)
                os.kill(pid, signal.SIGKILL)
                with pytest.raises(EngineLostError):
                    await waits[1]
            await wait_degraded(engine, expected=False)
            await alive.signal(signal.SIGKILL)
            with pytest.raises(ExitError):
                await waits[0]


async def test_new_agent_is_not_misled_by_a_reused_pid(dockerd: Dockerd, state_dir) -> None:
    async with docker_engine(dockerd, state_dir) as engine:
        alive, dead = [await running_task(await engine.start_task("sleep", "100")) for _ in "ab"]
    async with killed(dockerd), docker_engine(dockerd, state_dir) as engine:
        os.kill(dead.status.container.pid, signal.SIGKILL)
        alive_pid = alive.status.container.pid
        alive.status.container.pid = dead.status.container.pid = os.getpid()
        waiting = asyncio.create_task(engine.controller(alive).wait())
        with pytest.raises(EngineLostError):
            await engine.controller(dead).wait()
        assert not engine.executor._restart_guard._abandoned
        assert not waiting.done()
        os.kill(alive_pid, signal.SIGKILL)
        with pytest.raises(EngineLostError):
            await waiting


async def test_exit_is_noticed_while_the_engine_hangs(engine: DockerEngine) -> None:
    controller = await engine.start_task("sleep", "100")
    pid = (await controller.container_status()).pid
    with engine.daemon.hung():
        os.kill(pid, signal.SIGKILL)
        with pytest.raises(EngineLostError):
            await controller.wait()
        assert engine.executor._problems.current[ProblemKind.CONTAINERS].endswith("timed out")
    await wait_degraded(engine, expected=False)


async def test_abandoned_container_of_a_remote_engine_is_stopped_by_the_next_agent(
    dockerd: Dockerd, state_dir, monkeypatch
) -> None:
    monkeypatch.setattr(processes, "_belongs_to", lambda *_: False)  # as if on another host
    script = "trap exit TERM; sleep 100 & wait"
    async with docker_engine(dockerd, state_dir) as engine:
        task = await running_task(await engine.start_task("sh", "-c", script))
    async with killed(dockerd), docker_engine(dockerd, state_dir) as engine:
        with pytest.raises(EngineLostError):
            await engine.controller(task).wait()
        assert await eventually(state_dir.tasks_db.with_name("containers-abandoned").exists)
    assert is_alive(task.status.container.pid)
    async with docker_engine(dockerd, state_dir):
        assert await eventually(lambda: not is_alive(task.status.container.pid), seconds=30)


@pytest.mark.parametrize("fault", ["full", "read-only"])
async def test_container_restarts_without_a_writable_state_directory(dockerd, fault) -> None:
    with tmpfs_mounts() as mount:
        state_dir = StateDir(mount("size=1m"))
        state_dir.make()
        state_dir.make_volatile()
        if fault == "full":
            fill(state_dir.root)
        else:
            subprocess.run(["mount", "-o", "remount,ro", state_dir.root], check=True)  # noqa: ASYNC221
        async with docker_engine(dockerd, state_dir) as engine:
            controller = await engine.start_task("sleep", "100")
            for _ in range(2):
                os.kill((await controller.container_status()).pid, signal.SIGKILL)
                with pytest.raises(ExitError):
                    await controller.wait()
                await controller.reset()
                controller = engine.controller(controller._task)
                await controller.prepare()
                await controller.start()
            assert is_alive((await controller.container_status()).pid)
            await controller.remove()
        state_dir.remove_volatile()
