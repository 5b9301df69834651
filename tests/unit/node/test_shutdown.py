"""The parent process during a shutdown, and when one of its background tasks fails."""

import asyncio
import contextlib
import subprocess

from swarmd.ipc.messages import Status, StopTasks, TasksStopped
from swarmd.ipc.shutdown import request_shutdown
from swarmd.node import run
from swarmd.node.signals import Request, RequestQueue
from swarmd.state.mirror_writer import MirroredFile
from tests.fakes.child import until


async def stopping_agent(harness, number=1):
    agent = await harness.child("agent", number)
    agent.emit(Status({"tasks": "1"}))
    await until(lambda: StopTasks() in agent.sent)
    return agent


async def test_manager_runs_until_the_tasks_have_stopped(harness):
    await harness.make_ready()
    harness.node.shut_down()
    agent, manager = await stopping_agent(harness), await harness.child("manager")
    assert [] == agent.signals == manager.signals
    agent.emit(TasksStopped())
    assert await harness.node.err() is None
    assert ["TERM"] == agent.signals == manager.signals


async def test_restarted_agent_receives_the_request_again(harness):
    await harness.make_ready()
    harness.node.shut_down()
    (await stopping_agent(harness)).exit(-9)
    (await stopping_agent(harness, 2)).emit(TasksStopped())
    assert await harness.node.err() is None


async def test_shutdown_does_not_wait_for_an_agent_that_is_still_joining(joining):
    await joining.node.start()
    agent = await joining.child("agent")
    joining.node.shut_down()
    assert await joining.node.err() is None
    assert StopTasks() not in agent.sent


async def test_first_sigterm_does_not_interrupt_a_shutdown():
    requests = RequestQueue(iter([0.0, 5.0]).__next__)
    requests.shut_down()
    requests.stop()
    requests.stop()
    assert [Request.SHUT_DOWN, Request.KILL] == [await requests.next(), await requests.next()]


def test_process_without_a_handler_is_not_signalled():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        assert not request_shutdown(process.pid)
    assert 0 == process.returncode


def fail(*_):
    raise RuntimeError("injected")


async def test_failed_report_writer_stops_the_node(harness, monkeypatch):
    await harness.make_ready()
    monkeypatch.setattr(MirroredFile, "write", fail)
    agent = await harness.child("agent")
    agent.emit(Status({"tasks": "1"}))
    assert "injected" in str(await harness.node.err())
    assert agent.signals


async def test_failed_signal_consumer_stops_the_node(harness, monkeypatch, caplog):
    monkeypatch.setattr(RequestQueue, "next", fail)
    monkeypatch.setattr(run, "configure_process", lambda: None)
    monkeypatch.setattr(run.logs, "set_up", lambda *_: None)
    monkeypatch.setattr(run.RequestQueue, "listen_for_signals", contextlib.nullcontext)
    async with asyncio.timeout(60):
        assert 1 == await run.run_node(
            harness.node._config, dependencies=harness.node._dependencies
        )
    assert "injected" in caplog.text
