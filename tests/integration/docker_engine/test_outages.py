"""Tests that containers survive agent and engine outages and are never started twice."""

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.errors import CannotBootError
from swarmd.state.state_dir import StateDir
from tests.support.objects import builders
from tests.support.servers.docker_engine import (
    Dockerd,
    DockerEngine,
    docker_engine,
    make_dependencies,
    read_output,
    secret_file,
    state_directory,
    tcp_proxy,
)
from tests.support.servers.host_engine import eventually
from workers.agent.executors.docker.controller import DockerController
from workers.agent.executors.docker.executor import DockerExecutor
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExitError,
    GoneError,
    TemporaryError,
)

pytestmark = pytest.mark.timeout(120)


@pytest.fixture
async def next_engine(dockerd: Dockerd, state_dir: StateDir) -> AsyncIterator[DockerEngine]:
    """Provide a second executor for the same node, as a restarted agent would create."""
    async with docker_engine(dockerd, state_dir) as running:
        yield running


async def task_pid(controller: DockerController) -> int:
    return (await controller.container_status()).pid


async def wait_removed(engine: DockerEngine, controller: DockerController) -> None:
    """Wait until the controller's container has been removed."""
    with pytest.raises(GoneError):
        await engine.executor._engine.wait(controller._name, controller._task.id, lambda _: False)


async def test_new_agent_adopts_a_running_container(engine, next_engine) -> None:
    controller = await engine.start_task("sh", "-c", "sleep 3; exit 5")
    adopted = next_engine.controller(controller._task)
    await adopted.prepare()
    with pytest.raises(AlreadyStartedError):
        await adopted.start()
    with pytest.raises(ExitError) as caught:
        await adopted.wait()
    assert 5 == caught.value.code


async def test_new_agent_starts_a_prepared_container(engine, next_engine) -> None:
    secret = builders.secret("key")
    controller = await engine.prepare_task(
        "cat",
        "/run/secrets/key",
        dependencies=make_dependencies([secret]),
        secrets=[secret_file(secret)],
    )
    adopted = next_engine.controller(controller._task)
    await adopted.prepare()
    await adopted.start()
    await adopted.wait()
    assert "hidden" == await read_output(adopted)


async def test_new_agent_reports_an_earlier_exit(dockerd: Dockerd, state_dir: StateDir) -> None:
    async with docker_engine(dockerd, state_dir) as engine:
        controller = await engine.start_task("sh", "-c", "exit 6")
        with pytest.raises(ExitError):
            await controller.wait()
    async with docker_engine(dockerd, state_dir) as engine:
        with pytest.raises(ExitError) as caught:
            await engine.controller(controller._task).wait()
    assert 6 == caught.value.code


async def test_task_survives_an_engine_crash(engine: DockerEngine, dockerd: Dockerd) -> None:
    controller = await engine.start_task("sh", "-c", "while [ ! -e /tmp/end ]; do sleep 0.1; done")
    pid, waiting = await task_pid(controller), asyncio.create_task(wait_with_retries(controller))
    await asyncio.to_thread(dockerd.kill)
    with pytest.raises(TemporaryError, match="cannot reach Docker Engine at unix:"):
        await poll_until_error(controller)
    await asyncio.to_thread(dockerd.start)
    await wait_reconnected(engine)
    assert pid == await task_pid(controller)
    assert not waiting.done()
    Path(f"/proc/{pid}/root/tmp/end").touch()
    await waiting


async def test_exit_during_an_engine_outage_is_detected(
    engine: DockerEngine, dockerd: Dockerd
) -> None:
    controller = await engine.start_task("sh", "-c", "while [ ! -e /tmp/end ]; do sleep 0.1; done")
    pid, waiting = await task_pid(controller), asyncio.create_task(wait_with_retries(controller))
    await asyncio.to_thread(dockerd.stop)
    Path(f"/proc/{pid}/root/tmp/end").touch()
    await asyncio.to_thread(dockerd.start)
    await asyncio.wait([waiting])
    assert waiting.done()


async def wait_with_retries(controller: DockerController) -> None:
    """Wait for the exit and retry temporary errors, as a task manager does."""
    while True:
        try:
            await controller.wait()
        except TemporaryError:
            await asyncio.sleep(0.1)
        else:
            return


async def poll_until_error(controller: DockerController) -> None:
    """Query the engine until a call fails."""
    while True:
        await controller.port_status()
        await asyncio.sleep(0.05)


async def wait_reconnected(engine: DockerEngine) -> None:
    connected = asyncio.Event()
    engine.executor._engine.on_connect(connected.set)
    if engine.executor._engine._client is None:
        await connected.wait()


# Orphans


async def test_orphaned_containers_are_removed(dockerd: Dockerd, state_dir) -> None:
    secret = builders.secret("key")
    async with docker_engine(dockerd, state_dir) as engine:
        orphan = await engine.start_task(
            "sleep", "60", dependencies=make_dependencies([secret]), secrets=[secret_file(secret)]
        )
        kept = await engine.start_task("sleep", "60")
        file = Path((await engine.inspect(orphan))["Mounts"][0]["Source"])
    async with docker_engine(dockerd, state_dir, adopt=[kept._task.id]) as engine:
        await wait_removed(engine, untracked_controller(engine, orphan))
        assert await task_pid(engine.controller(kept._task))
        assert await eventually(lambda: not file.exists(), seconds=20)


def untracked_controller(engine: DockerEngine, orphan: DockerController) -> DockerController:
    """Create a controller for the container without registering its task with the executor."""
    return DockerController(orphan._task, make_dependencies(), engine.executor._context)


async def test_containers_of_other_nodes_are_kept(dockerd: Dockerd, state_dir) -> None:
    with state_directory() as other_dir:
        async with docker_engine(dockerd, other_dir) as other:
            foreign = await other.start_task("sleep", "60")
            async with docker_engine(dockerd, state_dir) as engine:
                orphan = await engine.start_task("sleep", "60")
            async with docker_engine(dockerd, state_dir, adopt=[]) as engine:
                await wait_removed(engine, untracked_controller(engine, orphan))
            assert await task_pid(foreign)


# Addresses


async def test_executor_connects_once_the_engine_starts(
    dockerd: Dockerd, state_dir: StateDir
) -> None:
    socket = state_dir.root / "docker.sock"
    executor = DockerExecutor(f"unix://{socket}", state_dir, SystemClock(), random.Random())
    running = asyncio.create_task(executor.run())
    with pytest.raises(TemporaryError, match=r"docker.sock: No such file or directory"):
        await executor.describe(api.NodeDescription())
    connected = asyncio.Event()
    executor._engine.on_connect(connected.set)
    socket.symlink_to(dockerd.socket)
    await connected.wait()
    await executor.describe(api.NodeDescription())
    running.cancel()
    await asyncio.wait([running])


async def test_engine_over_tcp(dockerd: Dockerd, state_dir: StateDir) -> None:
    async with tcp_proxy(dockerd) as port:
        address = f"tcp://127.0.0.1:{port}"
        async with docker_engine(dockerd, state_dir, address=address) as engine:
            assert "hello\n" == await engine.run_task("echo", "hello")


@pytest.mark.parametrize("address", ["unix://", "unix://host/path", "tcp://", "ssh://host"])
def test_invalid_address_is_rejected(state_dir: StateDir, address: str) -> None:
    with pytest.raises(CannotBootError, match=r"expected unix:///path/to.sock or tcp://"):
        DockerExecutor(address, state_dir, SystemClock(), random.Random())
