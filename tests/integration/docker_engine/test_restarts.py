"""Tests for an engine without live-restore, which stops its containers when it restarts."""

import asyncio
import time
from collections.abc import AsyncIterator, Callable, Iterator

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.state.state_dir import StateDir
from tests.support.objects.log_lines import single_lines
from tests.support.servers.docker_engine import Dockerd, DockerEngine, docker_daemon, docker_engine
from workers.agent.executors.docker.controller import DockerController
from workers.agent.executors.errors import ExecutorError, TemporaryError

pytestmark = pytest.mark.timeout(120)

EXITS_CLEANLY = ("sh", "-c", "trap 'exit 0' TERM; while :; do sleep 0.1; done")
IGNORES_SIGTERM = ("sleep", "1000")


@pytest.fixture(scope="module")
def dockerd() -> Iterator[Dockerd]:
    """Run an engine without live-restore (Docker's default) in a time zone other than UTC."""
    gpu = "--node-generic-resource=GPU=GPU-aaa"
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "Asia/Tokyo")
        with docker_daemon(gpu, live_restore=False) as daemon:
            yield daemon


@pytest.fixture
async def engine(dockerd: Dockerd, state_dir: StateDir) -> AsyncIterator[DockerEngine]:
    async with docker_engine(dockerd, state_dir) as running:
        yield running


async def wait_for_result(controller: DockerController) -> ExecutorError | None:
    """Wait for the exit, retrying temporary errors, and return the task's error if it failed."""
    while True:
        try:
            await controller.wait()
        except TemporaryError:
            await asyncio.sleep(0.1)
        except ExecutorError as error:
            return error
        else:
            return None


def is_engine_loss(controller: DockerController, error: ExecutorError | None) -> bool:
    """Return whether a manager would attribute the error to the loss of the engine."""
    status = api.TaskStatus(state=api.TaskState.FAILED, err=str(error))
    return tasks.lost_engine(api.Task(id=controller._task.id, status=status))


@pytest.mark.parametrize("stop", [Dockerd.stop, Dockerd.kill])
async def test_engine_restart_is_not_reported_as_completion(
    engine: DockerEngine, dockerd: Dockerd, stop: Callable[[Dockerd], None]
) -> None:
    controllers = [
        await engine.start_task(*command) for command in (EXITS_CLEANLY, IGNORES_SIGTERM)
    ]
    waiting = [asyncio.create_task(wait_for_result(controller)) for controller in controllers]
    await asyncio.to_thread(stop, dockerd)
    await asyncio.to_thread(dockerd.start)
    for controller, error in zip(controllers, await asyncio.gather(*waiting), strict=True):
        assert is_engine_loss(controller, error), error


async def test_new_agent_detects_an_engine_restart(dockerd: Dockerd, state_dir: StateDir) -> None:
    """Both the agent and the engine restart, as in a reboot."""
    async with docker_engine(dockerd, state_dir) as engine:
        controller = await engine.start_task(*EXITS_CLEANLY)
    await asyncio.to_thread(dockerd.stop)
    await asyncio.to_thread(dockerd.start)
    async with docker_engine(dockerd, state_dir) as engine:
        adopted = engine.controller(controller._task)
        assert is_engine_loss(adopted, await wait_for_result(adopted))


async def test_normal_exit_keeps_its_status(engine: DockerEngine) -> None:
    assert None is await wait_for_result(await engine.start_task("true"))


async def test_gpus_and_labels_are_reported_during_an_outage(
    engine: DockerEngine, dockerd: Dockerd
) -> None:
    before, during = api.NodeDescription(), api.NodeDescription()
    await engine.executor.describe(before)
    await asyncio.to_thread(dockerd.stop)
    await engine.executor.describe(during)
    await asyncio.to_thread(dockerd.start)
    assert before == during
    assert "GPU-aaa" == before.resources.generic[0].named_resource_spec.value
    assert {"rack": "r1"} == dict(before.engine.labels)


async def test_log_timestamps_account_for_the_time_zone(engine: DockerEngine) -> None:
    """The `local` log driver reports timestamps in the engine's time zone."""
    driver = {"log_driver": {"name": "local"}}
    controller = await engine.start_task("echo", "hello", spec=driver)
    await controller.wait()
    (message,) = [
        entry async for entry in single_lines(controller.logs(api.LogSubscriptionOptions()))
    ]
    assert b"hello\n" == message.data
    assert abs(time.time() - message.timestamp.seconds) < 60
