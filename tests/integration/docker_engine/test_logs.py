"""Tests for reading container logs from a real Docker Engine."""

import asyncio
import threading

import pytest

from swarmd import api
from tests.support.objects.log_lines import single_lines
from tests.support.servers.docker_engine import DockerEngine, container_task, read_output
from workers.agent.executors.docker.controller import DockerController
from workers.agent.executors.errors import ExecutorError

pytestmark = pytest.mark.timeout(60)

WRITES_BOTH_STREAMS = "echo out; sleep 0.3; echo err >&2"
STDOUT = api.LogStream.LOG_STREAM_STDOUT
STDERR = api.LogStream.LOG_STREAM_STDERR


async def run_script(engine: DockerEngine, command: str, **fields: object) -> DockerController:
    controller = await engine.start_task("sh", "-c", command, **fields)
    await controller.wait()
    return controller


async def test_messages_have_stream_context_and_timestamp(engine: DockerEngine) -> None:
    controller = await run_script(engine, WRITES_BOTH_STREAMS)
    messages = [
        message async for message in single_lines(controller.logs(api.LogSubscriptionOptions()))
    ]
    assert [(STDOUT, b"out\n"), (STDERR, b"err\n")] == [(m.stream, m.data) for m in messages]
    assert {controller._task.id} == {m.context.task_id for m in messages}
    assert messages[0].timestamp.ToNanoseconds() < messages[1].timestamp.ToNanoseconds()


async def test_stream_filter(engine: DockerEngine) -> None:
    controller = await run_script(engine, WRITES_BOTH_STREAMS)
    assert "err\n" == await read_output(controller, api.LogSubscriptionOptions(streams=[STDERR]))


@pytest.mark.parametrize(("tail", "expected"), [(-3, "4\n5\n"), (-1, ""), (3, "4\n5\n"), (0, None)])
async def test_tail(engine, tail, expected) -> None:
    controller = await run_script(engine, "seq 1 5")
    output = await read_output(controller, api.LogSubscriptionOptions(tail=tail))
    assert ("1\n2\n3\n4\n5\n" if expected is None else expected) == output


async def test_since_omits_older_lines(engine: DockerEngine) -> None:
    controller = await run_script(engine, "echo old; sleep 1; echo new")
    messages = [
        message async for message in single_lines(controller.logs(api.LogSubscriptionOptions()))
    ]
    since = api.LogSubscriptionOptions(since=messages[1].timestamp)
    assert "new\n" == await read_output(controller, since)


async def test_follow_continues_until_exit(engine: DockerEngine) -> None:
    controller = await engine.start_task("sh", "-c", "echo 1; sleep 1; echo 2")
    assert "1\n2\n" == await read_output(controller, api.LogSubscriptionOptions(follow=True))


async def test_follow_waits_for_the_start(engine: DockerEngine) -> None:
    controller = engine.controller(container_task("echo", "hello"))
    following = asyncio.create_task(
        read_output(controller, api.LogSubscriptionOptions(follow=True))
    )
    await controller.prepare()
    await controller.start()
    assert "hello\n" == await following


async def test_closing_a_stream_stops_its_thread(engine: DockerEngine) -> None:
    controller = await engine.start_task("sh", "-c", "echo 1; sleep 300")
    before = _reader_threads()
    following = single_lines(controller.logs(api.LogSubscriptionOptions(follow=True)))
    assert b"1\n" == (await anext(following)).data
    (reader,) = set(_reader_threads()) - set(before)
    await following.aclose()
    await asyncio.to_thread(reader.join, 5)
    assert not reader.is_alive()


async def test_tty_output(engine: DockerEngine) -> None:
    controller = await run_script(engine, "echo 1; echo 2", tty=True)
    assert "1\r\n2\r\n" == await read_output(controller)


async def test_unterminated_tty_line_is_included(engine: DockerEngine) -> None:
    controller = await run_script(engine, "echo 1; printf 'fatal: no config'", tty=True)
    assert "1\r\nfatal: no config" == await read_output(controller)


async def test_unreadable_log_driver_raises(engine: DockerEngine) -> None:
    controller = await run_script(engine, "echo 1", spec={"log_driver": {"name": "none"}})
    with pytest.raises(ExecutorError, match="logging driver does not support reading"):
        await read_output(controller)


@pytest.mark.timeout(240)
async def test_large_output_is_complete(engine: DockerEngine) -> None:
    controller = await run_script(engine, "seq 1 100000")
    output = await read_output(controller)
    assert ["1", "100000", 100000] == [
        *output.split()[:1],
        *output.split()[-1:],
        len(output.split()),
    ]


async def test_log_attributes_are_parsed(engine: DockerEngine) -> None:
    driver = {"name": "json-file", "options": {"env": "ROLE"}}
    controller = await run_script(engine, "echo 1", env=["ROLE=a b,c"], spec={"log_driver": driver})
    messages = [
        message async for message in single_lines(controller.logs(api.LogSubscriptionOptions()))
    ]
    assert [("ROLE", "a b,c")] == [(attr.key, attr.value) for attr in messages[0].attrs]
    assert b"1\n" == messages[0].data


def _reader_threads() -> list[threading.Thread]:
    readers = [thread for thread in threading.enumerate() if thread.name == "docker-stream"]
    return [thread for thread in readers if thread.is_alive()]
