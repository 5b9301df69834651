"""The behavior of each Node method before start, and while running, stopping and closed."""

import asyncio

import pytest

from swarmd.errors import CannotBootError
from swarmd.ipc.messages import Failed
from swarmd.node.errors import NodeNotStartedError, NodeStartedError, NodeStoppedError


async def running(harness):
    await harness.make_ready()


async def stop_requested(harness):
    """Leave the node stopping, with an agent that ignores SIGTERM."""
    await harness.make_ready()
    (await harness.child("agent"))._ignores_stop = True
    harness.node.ask_to_stop()
    await asyncio.sleep(0)


async def closed_clean(harness):
    await harness.make_ready()
    await harness.node.stop()


async def closed_by_error(harness):
    await harness.node.start()
    manager = await harness.child("manager")
    manager.emit(Failed("port in use", cannot_boot=True))
    manager.exit(78)
    await harness.node.closed.wait()


def events(node):
    by_name = {"started": node.started, "ready": node.ready}
    by_name |= {"stopped": node.stopped, "closed": node.closed}
    return {name for name, event in by_name.items() if event.is_set()}


async def test_no_event_is_set_before_start(harness):
    assert set() == events(harness.node)


async def test_start_sets_started_and_spawns_the_manager(harness):
    await harness.node.start()
    assert {"started"} == events(harness.node)
    await harness.child("manager")


@pytest.mark.parametrize(
    ("state", "error"),
    [
        (running, NodeStartedError),
        (stop_requested, NodeStoppedError),
        (closed_clean, NodeStoppedError),
        (closed_by_error, CannotBootError),
    ],
)
async def test_second_start_raises(harness, state, error):
    await state(harness)
    before = events(harness.node)
    with pytest.raises(error):
        await harness.node.start()
    assert before == events(harness.node)


async def test_stop_before_start_raises(harness):
    with pytest.raises(NodeNotStartedError):
        await harness.node.stop()
    assert set() == events(harness.node)


async def test_stop_when_running_sets_stopped_and_waits_for_closed(harness):
    await running(harness)
    (await harness.child("agent"))._ignores_stop = True
    stopping = asyncio.create_task(harness.node.stop())
    await harness.node.stopped.wait()
    assert {"started", "ready", "stopped"} == events(harness.node)
    assert not stopping.done()
    (await harness.child("agent")).exit(0)
    await stopping
    assert {"started", "ready", "stopped", "closed"} == events(harness.node)


async def test_stop_when_stopping_waits_for_closed(harness):
    await stop_requested(harness)
    stopping = asyncio.create_task(harness.node.stop())
    await asyncio.sleep(0)
    assert not stopping.done()
    (await harness.child("agent")).exit(0)
    await stopping
    assert harness.node.closed.is_set()


async def test_stop_when_closed_returns(harness):
    await closed_clean(harness)
    await harness.node.stop()


async def test_stop_when_closed_by_an_error_raises_it(harness):
    await closed_by_error(harness)
    with pytest.raises(CannotBootError, match="port in use"):
        await harness.node.stop()
    assert {"started", "closed"} == events(harness.node)


async def test_stop_during_start_stops(harness):
    await harness.node.start()
    await harness.node.stop()
    assert {"started", "stopped", "closed"} == events(harness.node)


@pytest.mark.parametrize("state", [running, stop_requested])
async def test_err_waits_for_closed(harness, state):
    await state(harness)
    waiting = asyncio.create_task(harness.node.err())
    await asyncio.sleep(0)
    assert not waiting.done()
    harness.node.ask_to_stop()
    (await harness.child("agent")).exit(0)
    assert None is await waiting


async def test_err_before_start_waits_for_closed(harness):
    waiting = asyncio.create_task(harness.node.err())
    await closed_clean(harness)
    assert None is await waiting


async def test_err_returns_none_after_a_clean_stop(harness):
    await closed_clean(harness)
    assert None is await harness.node.err()


async def test_err_returns_the_fatal_error(harness):
    await closed_by_error(harness)
    assert "manager cannot boot: port in use" == str(await harness.node.err())


@pytest.mark.parametrize("call", ["stop", "err"])
@pytest.mark.parametrize("state", [stop_requested])
async def test_cancelling_a_call_does_not_affect_the_node(harness, state, call):
    await state(harness)
    before = events(harness.node)
    waiting = asyncio.create_task(getattr(harness.node, call)())
    await asyncio.sleep(0)
    waiting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await waiting
    assert before == events(harness.node)
    (await harness.child("agent")).exit(0)
    assert None is await harness.node.err()


async def test_cancelled_start_changes_nothing(harness):
    starting = asyncio.create_task(harness.node.start())
    starting.cancel()
    with pytest.raises(asyncio.CancelledError):
        await starting
    assert set() == events(harness.node)
    await harness.node.start()


async def test_concurrent_stops_signal_once(harness):
    await running(harness)
    async with asyncio.timeout(60), asyncio.TaskGroup() as group:
        for _ in range(100):
            group.create_task(harness.node.stop())
    assert ["TERM"] == (await harness.child("agent")).signals


async def test_only_one_concurrent_start_succeeds(harness):
    results = await asyncio.gather(
        harness.node.start(), harness.node.start(), return_exceptions=True
    )
    assert [type(None), NodeStartedError] == [type(result) for result in results]


async def test_ready_stays_set_after_a_subprocess_exits(harness):
    await running(harness)
    (await harness.child("agent")).exit(1)
    await harness.child("agent", 2)
    assert harness.node.ready.is_set()


async def test_wait_ready_returns_once_the_node_is_ready(harness):
    waiting = asyncio.create_task(harness.node.wait_ready())
    await harness.make_ready()
    await waiting


async def test_wait_ready_raises_the_startup_error(harness):
    await closed_by_error(harness)
    with pytest.raises(CannotBootError, match="port in use"):
        await harness.node.wait_ready()


async def test_wait_ready_raises_if_stopped_during_startup(harness):
    await harness.node.start()
    await harness.child("manager")
    await harness.node.stop()
    with pytest.raises(NodeStoppedError):
        await harness.node.wait_ready()
