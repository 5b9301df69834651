"""Tests for keeping the logs of a container that is removed."""

import asyncio

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from swarmd.rules.runtime import task_logs
from tests.support.objects.log_lines import single_lines
from tests.support.servers.docker_engine import DockerEngine, container_task, read_output
from workers.agent.task_logs.archive import LogArchive
from workers.agent.task_logs.merge import merge
from workers.agent.task_logs.retained import RetainedLogs

pytestmark = pytest.mark.timeout(120)


async def test_logs_outlive_the_container(engine: DockerEngine) -> None:
    task, clock = container_task("seq", "5"), SystemClock()
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    await controller.wait()
    written = [
        message async for message in single_lines(controller.logs(api.LogSubscriptionOptions()))
    ]
    last_before = api.LogSubscriptionOptions(tail=-2)
    task_logs.set_until(last_before, written[2].timestamp)
    until = written[2].timestamp.ToNanoseconds()
    expected = [line.data for line in written if line.timestamp.ToNanoseconds() <= until][-1]
    assert expected.decode() == await read_output(controller, last_before)

    archive = LogArchive(engine.state_dir.retained_logs, 1 << 20, clock)
    running = asyncio.create_task(archive.run(list))
    await archive.retain(task, controller, engine.state_dir.tasks / task.id)
    running.cancel()
    await asyncio.wait([running])
    await controller.remove()
    entries = archive.select(api.LogSelector(task_ids=[task.id]), "n1")
    sources = await RetainedLogs(archive, "n1", clock).sources(
        entries, api.LogSubscriptionOptions()
    )
    assert b"1\n2\n3\n4\n5\n" == b"".join([message.data async for message in merge(sources)])
