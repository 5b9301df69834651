"""The Docker executor survives invalid responses from the engine and retries."""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.state.state_dir import StateDir
from tests.fakes.scripted_engine import VALID_RESPONSES, ScriptedEngine, scripted_engine
from tests.support.servers.docker_engine import state_directory
from workers.agent.executors.docker.executor import DockerExecutor
from workers.agent.executors.errors import ExecutorError

pytestmark = pytest.mark.timeout(60)

BROKEN = (500, {"message": "layer does not exist"})


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[ScriptedEngine]:
    async with scripted_engine(tmp_path / "d.sock") as scripted:
        yield scripted


@pytest.fixture
async def executor(engine: ScriptedEngine) -> AsyncIterator[DockerExecutor]:
    with state_directory() as directory:
        yield make_executor(engine.address, directory)


def make_executor(address: str, state_dir: StateDir) -> DockerExecutor:
    return DockerExecutor(address, state_dir, SystemClock(), random.Random(0))


async def wait_labels(executor: DockerExecutor) -> dict[str, str]:
    """Wait until the engine responds and return its labels."""
    while True:
        description = api.NodeDescription()
        try:
            await executor.describe(description)
        except ExecutorError:
            await asyncio.sleep(0.05)
        else:
            return dict(description.engine.labels)


BAD_RESPONSES = (BROKEN, (404, {}), (409, {"message": "no"}), (200, "hello"), (200, 7), (200, None))


async def test_executor_recovers_from_any_bad_response(tmp_path: Path) -> None:
    calls = itertools.product((*VALID_RESPONSES, "/events"), BAD_RESPONSES)
    async with asyncio.TaskGroup() as group:
        for number, (path, response) in enumerate(calls):
            group.create_task(check_recovery(tmp_path / f"{number}.sock", path, response))


async def check_recovery(socket: Path, path: str, response: tuple[int, object]) -> None:
    async with scripted_engine(socket) as engine:
        engine.responses[path] = response
        with state_directory() as directory:
            executor = make_executor(engine.address, directory)
            run_task = asyncio.create_task(executor.run())
            executor.adopt([])
            await asyncio.wait([run_task], timeout=2)
            assert not run_task.done(), (path, response, run_task.exception())
            del engine.responses[path]
            engine.responses |= {path: VALID_RESPONSES[path]} if path in VALID_RESPONSES else {}
            assert {"disk": "ssd"} == await wait_labels(executor)
            run_task.cancel()
            await asyncio.wait([run_task])


async def test_engine_is_usable_if_container_listing_fails(
    engine: ScriptedEngine, executor: DockerExecutor
) -> None:
    """A single broken container can make the listing fail."""
    engine.responses["/containers/json"] = BROKEN
    run_task = asyncio.create_task(executor.run())
    assert {"disk": "ssd"} == await wait_labels(executor)
    run_task.cancel()
    await asyncio.wait([run_task])


async def test_engine_connection_ignores_proxy_variables(
    engine_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with state_directory() as directory:
        for name in ("HTTP_PROXY", "http_proxy", "ALL_PROXY"):
            monkeypatch.setenv(name, "http://127.0.0.1:1")
        monkeypatch.delenv("NO_PROXY", raising=False)
        monkeypatch.delenv("no_proxy", raising=False)
        executor = make_executor(f"tcp://127.0.0.1:{engine_port}", directory)
        run_task = asyncio.create_task(executor.run())
        assert {"disk": "ssd"} == await wait_labels(executor)
        run_task.cancel()
        await asyncio.wait([run_task])


@pytest.fixture
async def engine_port(engine: ScriptedEngine) -> AsyncIterator[int]:
    server = await asyncio.start_server(engine.serve, "127.0.0.1", 0)
    yield server.sockets[0].getsockname()[1]
    server.close()
