"""Whatever an engine answers is its own affair: the node goes on, and asks again."""

import asyncio
import itertools
import random
from collections.abc import AsyncIterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.clock import SystemClock
from swarmd.state.state_dir import StateDir
from tests.fakes.scripted_engine import VALID_RESPONSES, ScriptedEngine, scripted_engine
from tests.support.docker_engine import state_directory
from workers.agent.executors.docker.executor import DockerExecutor
from workers.agent.executors.errors import ExecutorError

pytestmark = pytest.mark.timeout(60)

BROKEN = (500, {"message": "layer does not exist"})


@pytest.fixture
async def engine(tmp_path: Path) -> AsyncIterator[ScriptedEngine]:
    async with scripted_engine(tmp_path / "d.sock") as made:
        yield made


@pytest.fixture
async def executor(engine: ScriptedEngine) -> AsyncIterator[DockerExecutor]:
    with state_directory() as directory:
        yield executor_of(engine.address, directory)


def executor_of(address: str, state_dir: StateDir) -> DockerExecutor:
    return DockerExecutor(address, state_dir, SystemClock(), random.Random(0))


async def described(executor: DockerExecutor) -> dict[str, str]:
    """Its labels, once it answers."""
    while True:
        found = api.NodeDescription()
        try:
            await executor.describe(found)
        except ExecutorError:
            await asyncio.sleep(0.05)
        else:
            return dict(found.engine.labels)


ANSWERS = (BROKEN, (404, {}), (409, {"message": "no"}), (200, "hello"), (200, 7), (200, None))


async def test_no_answer_to_any_call_ends_the_node(tmp_path: Path) -> None:
    calls = itertools.product((*VALID_RESPONSES, "/events"), ANSWERS)
    async with asyncio.TaskGroup() as group:
        for number, (path, answer) in enumerate(calls):
            group.create_task(recovers(tmp_path / f"{number}.sock", path, answer))


async def recovers(socket: Path, path: str, answer: tuple[int, object]) -> None:
    async with scripted_engine(socket) as engine:
        engine.responses[path] = answer
        with state_directory() as directory:
            executor = executor_of(engine.address, directory)
            running = asyncio.create_task(executor.run())
            executor.adopt([])
            await asyncio.wait([running], timeout=2)
            assert not running.done(), (path, answer, running.exception())
            del engine.responses[path]
            engine.responses |= {path: VALID_RESPONSES[path]} if path in VALID_RESPONSES else {}
            assert {"disk": "ssd"} == await described(executor)
            running.cancel()
            await asyncio.wait([running])


async def test_an_engine_that_cannot_list_its_containers_still_serves(
    engine: ScriptedEngine, executor: DockerExecutor
) -> None:
    """One broken container is enough for that."""
    engine.responses["/containers/json"] = BROKEN
    running = asyncio.create_task(executor.run())
    assert {"disk": "ssd"} == await described(executor)
    running.cancel()
    await asyncio.wait([running])


async def test_a_proxy_is_for_registries_alone(
    dockerless_port: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    with state_directory() as directory:
        for name in ("HTTP_PROXY", "http_proxy", "ALL_PROXY"):
            monkeypatch.setenv(name, "http://127.0.0.1:1")
        monkeypatch.delenv("NO_PROXY", raising=False)
        monkeypatch.delenv("no_proxy", raising=False)
        executor = executor_of(f"tcp://127.0.0.1:{dockerless_port}", directory)
        running = asyncio.create_task(executor.run())
        assert {"disk": "ssd"} == await described(executor)
        running.cancel()
        await asyncio.wait([running])


@pytest.fixture
async def dockerless_port(engine: ScriptedEngine) -> AsyncIterator[int]:
    server = await asyncio.start_server(engine.serve, "127.0.0.1", 0)
    yield server.sockets[0].getsockname()[1]
    server.close()
