"""The parent process during a shutdown, and when one of its background tasks fails."""

import asyncio
import contextlib
import subprocess

from swarmd.ipc.messages import Status, StopTasks, TasksStopped
from swarmd.ipc.shutdown import request_shutdown
from swarmd.node import run
from swarmd.node.report import ReportWriter
from swarmd.node.signals import Request, RequestQueue
from tests.fakes.child import until


async def stopping_agent(bench, number=1):
    agent = await bench.child("agent", number)
    agent.say(Status({"tasks": "1"}))
    await until(lambda: StopTasks() in agent.sent)
    return agent


async def test_manager_runs_until_the_tasks_have_stopped(bench):
    await bench.make_ready()
    bench.node.shut_down()
    agent, manager = await stopping_agent(bench), await bench.child("manager")
    assert [] == agent.signals == manager.signals
    agent.say(TasksStopped())
    assert await bench.node.err() is None
    assert ["TERM"] == agent.signals == manager.signals


async def test_restarted_agent_receives_the_request_again(bench):
    await bench.make_ready()
    bench.node.shut_down()
    (await stopping_agent(bench)).exit(-9)
    (await stopping_agent(bench, 2)).say(TasksStopped())
    assert await bench.node.err() is None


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


async def test_failed_report_writer_stops_the_node(bench, monkeypatch):
    await bench.make_ready()
    monkeypatch.setattr(ReportWriter, "_write", fail)
    agent = await bench.child("agent")
    agent.say(Status({"tasks": "1"}))
    assert "injected" in str(await bench.node.err())
    assert agent.signals


async def test_failed_signal_consumer_stops_the_node(bench, monkeypatch, caplog):
    monkeypatch.setattr(RequestQueue, "next", fail)
    monkeypatch.setattr(run, "configure_process", lambda: None)
    monkeypatch.setattr(run.logs, "set_up", lambda *_: None)
    monkeypatch.setattr(run, "listen_for_signals", contextlib.nullcontext)
    async with asyncio.timeout(60):
        assert 1 == await run.run_node(bench.node._config, means=bench.node._means)
    assert "injected" in caplog.text
