"""An engine without live-restore takes its containers along when it restarts."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.state.state_dir import StateDir
from tests.support.docker_engine import Dockerd, DockerEngine, docker_daemon, docker_engine
from workers.agent.executors.docker.controller import DockerController
from workers.agent.executors.errors import ExecutorError, TemporaryError

pytestmark = pytest.mark.timeout(120)

POLITE = ("sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.1; done")
RUDE = ("sleep", "1000")


@pytest.fixture(scope="module")
def dockerd() -> Iterator[Dockerd]:
    """Engines are made so, unless one is told otherwise; this one is in Japan."""
    gpu = "--node-generic-resource=GPU=GPU-aaa"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "Asia/Tokyo")
        with docker_daemon(gpu, live_restore=False) as daemon:
            yield daemon


@pytest.fixture
async def engine(dockerd: Dockerd, state_dir: StateDir) -> AsyncIterator[DockerEngine]:
    async with docker_engine(dockerd, state_dir) as running:
        yield running


async def end_of(controller: DockerController) -> ExecutorError | None:
    """As a task manager hears it: what is only for now is tried again."""
    while True:
        try:
            await controller.wait()
        except TemporaryError:
            await asyncio.sleep(0.1)
        except ExecutorError as error:
            return error
        else:
            return None


def went_along(controller: DockerController, error: ExecutorError | None) -> bool:
    """As managers judge it."""
    status = api.TaskStatus(state=api.TaskState.FAILED, err=str(error))
    return tasks.lost_engine(api.Task(id=controller._task.id, status=status))


@pytest.mark.parametrize("end", [Dockerd.stop, Dockerd.kill])
async def test_what_an_engine_stopped_did_not_complete(
    engine: DockerEngine, dockerd: Dockerd, end: Callable[[Dockerd], None]
) -> None:
    controllers = [await engine.start_task(*command) for command in (POLITE, RUDE)]
    waiting = [asyncio.create_task(end_of(one)) for one in controllers]
    await asyncio.to_thread(end, dockerd)
    await asyncio.to_thread(dockerd.start)
    for one, error in zip(controllers, await asyncio.gather(*waiting), strict=True):
        assert went_along(one, error), error


async def test_the_next_agent_knows_it_too(dockerd: Dockerd, state_dir: StateDir) -> None:
    """As after a restart of the host."""
    async with docker_engine(dockerd, state_dir) as engine:
        controller = await engine.started(*POLITE)
    await asyncio.to_thread(dockerd.stop)
    await asyncio.to_thread(dockerd.start)
    async with docker_engine(dockerd, state_dir) as engine:
        again = engine.controller(controller._task)
        assert went_along(again, await end_of(again))


async def test_what_ended_by_itself_keeps_its_exit_status(engine: DockerEngine) -> None:
    assert None is await end_of(await engine.start_task("true"))


async def test_a_node_keeps_its_gpus_and_labels_while_its_engine_is_away(
    engine: DockerEngine, dockerd: Dockerd
) -> None:
    before, meanwhile = api.NodeDescription(), api.NodeDescription()
    await engine.executor.describe(before)
    await asyncio.to_thread(dockerd.stop)
    await engine.executor.describe(meanwhile)
    await asyncio.to_thread(dockerd.start)
    assert before == meanwhile
    assert "GPU-aaa" == before.resources.generic[0].named_resource_spec.value
    assert {"rack": "r1"} == dict(before.engine.labels)


async def test_a_log_has_its_times_wherever_the_engine_is(engine: DockerEngine) -> None:
    """The driver `local` gives them in the engine's own time zone."""
    driver = {"log_driver": {"name": "local"}}
    controller = await engine.start_task("echo", "hello", spec=driver)
    await controller.wait()
    (message,) = [one async for one in controller.logs(api.LogSubscriptionOptions())]
    assert b"hello\n" == message.data
    assert abs(time.time() - message.timestamp.seconds) < 60
