"""Tests for SubscribeLogs and its reporting of missing logs."""

import asyncio

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from tests.support.objects import builders
from tests.support.objects.store_helpers import add
from tests.unit.manager.relays.log_broker.harness import DOWN, BrokerHarness, run_pending
from workers.manager.relays.log_broker.server import RESPONSE_TIMEOUT_SECONDS
from workers.manager.relays.log_broker.subscriptions import IncompleteError


async def test_service_logs_come_from_all_nodes(harness: BrokerHarness):
    agents = [await harness.agent(name) for name in ("n1", "n2")]
    for agent in agents:
        await harness.task(agent.node_id)
    subscriber = harness.subscribe(service_ids=["web"])
    for agent in agents:
        subscription = await agent.next_subscription()
        assert ["web"] == subscription.selector.service_ids
        await agent.publish(agent.build_messages(subscription.id, b"one\n", b"two\n"))
    assert 2 * [b"one\n", b"two\n"] == await subscriber.read_all()


async def test_task_logs_are_requested_only_from_its_node(harness: BrokerHarness):
    first, second = await harness.agent("n1"), await harness.agent("n2")
    task = await harness.task("n2")
    subscriber = harness.subscribe(task_ids=[task.id])
    subscription = await second.next_subscription()
    await second.publish(second.build_messages(subscription.id, b"hello\n"))
    assert [b"hello\n"] == await subscriber.read_all()
    assert first.subscriptions.empty()


async def test_empty_selection_ends_immediately(harness: BrokerHarness):
    assert [] == await harness.subscribe(service_ids=["unknown"], task_ids=["unknown"]).read_all()


@pytest.mark.parametrize("selector", [None, api.LogSelector()])
async def test_selector_is_required(harness: BrokerHarness, selector):
    request = api.SubscribeLogsRequest(selector=selector)
    with pytest.raises(InvalidArgumentError, match="log selector must"):
        await anext(harness.broker.SubscribeLogs(request, None))


async def test_unknown_node_is_reported(harness: BrokerHarness):
    with pytest.raises(IncompleteError, match="node nobody is not available"):
        await harness.subscribe(node_ids=["nobody"]).read_all()


async def test_removed_node_is_reported_only_for_its_own_task(harness: BrokerHarness):
    task = await harness.task("removed", api.TaskState.ORPHANED)
    assert [] == await harness.subscribe(service_ids=["web"]).read_all()
    with pytest.raises(IncompleteError, match="node removed is not available"):
        await harness.subscribe(task_ids=[task.id]).read_all()


async def test_unavailable_node_is_reported_after_other_output(harness: BrokerHarness):
    agent = await harness.agent("n1")
    offline = await harness.agent("n2")
    await offline.disconnect()
    await harness.edit("nodes", "n2", status=api.NodeStatus(state=DOWN))
    for name in ("n1", "n2"):
        await harness.task(name)
    subscriber = harness.subscribe(service_ids=["web"])
    subscription = await agent.next_subscription()
    await agent.publish(agent.build_messages(subscription.id, b"hello\n"))
    assert [b"hello\n"] == await subscriber.next()
    with pytest.raises(IncompleteError, match=r"node host-n2 \(n2\) is not available"):
        await subscriber.next()


@pytest.mark.parametrize("was_connected", [False, True])
async def test_node_that_is_not_down_gets_time_to_connect(harness: BrokerHarness, was_connected):
    await add(harness.store, builders.node(id="n1"))
    if was_connected:
        await (await harness.agent("n1")).disconnect()
    await harness.task("n1")
    subscriber = harness.subscribe(service_ids=["web"])
    await run_pending()
    agent = await harness.agent("n1")
    subscription = await agent.next_subscription()
    await agent.publish(agent.build_messages(subscription.id, b"hello\n"))
    assert [b"hello\n"] == await subscriber.read_all()


async def test_down_node_with_open_stream_is_reported(harness: BrokerHarness):
    await harness.agent("n1")
    await harness.edit("nodes", "n1", status=api.NodeStatus(state=DOWN))
    await harness.task("n1")
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) is not available"):
        await harness.subscribe(service_ids=["web"]).read_all()


async def test_node_going_down_ends_subscription(harness: BrokerHarness):
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber = harness.subscribe(service_ids=["web"])
    await agent.next_subscription()
    await harness.edit("nodes", "n1", status=api.NodeStatus(state=DOWN))
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) is down"):
        await subscriber.read_all()


async def test_node_removal_ends_subscription(harness: BrokerHarness):
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber = harness.subscribe(service_ids=["web"])
    await agent.next_subscription()
    await harness.store.update(lambda tx: tx.nodes.delete("n1"))
    with pytest.raises(IncompleteError, match="node n1 is down"):
        await subscriber.read_all()


async def test_unanswered_request_is_repeated_after_a_reconnection(harness: BrokerHarness):
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber = harness.subscribe(service_ids=["web"])
    request = await agent.next_subscription()
    await agent.disconnect()
    agent = await harness.agent("n1")
    assert request == await agent.next_subscription()
    await agent.publish(agent.build_messages(request.id, b"hello\n"))
    assert [b"hello\n"] == await subscriber.read_all()


async def test_disconnect_during_an_answer_ends_subscription(harness: BrokerHarness):
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber = harness.subscribe(service_ids=["web"])
    request = await agent.next_subscription()

    async def stall():
        yield agent.build_messages(request.id, b"one\n")[0]
        await asyncio.Event().wait()

    harness.spawn(agent.publishing(stall()))
    assert [b"one\n"] == await subscriber.next()
    await agent.disconnect()
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) disconnected"):
        await subscriber.read_all()


@pytest.mark.parametrize("is_connected", [True, False])
async def test_unresponsive_agent_times_out(harness: BrokerHarness, is_connected):
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber = harness.subscribe(service_ids=["web"])
    await agent.next_subscription()
    if not is_connected:
        await agent.disconnect()
    await harness.clock.wait_sleepers()
    harness.clock.advance(seconds=RESPONSE_TIMEOUT_SECONDS)
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) did not respond"):
        await subscriber.read_all()


async def test_unscheduled_task_is_reported(harness: BrokerHarness):
    task = await harness.task("", api.TaskState.PENDING)
    with pytest.raises(IncompleteError, match=f"{task.id} has not been scheduled"):
        await harness.subscribe(task_ids=[task.id]).read_all()


async def test_unstarted_service_tasks_are_skipped(harness: BrokerHarness):
    await harness.task("", api.TaskState.PENDING)
    await harness.task("", api.TaskState.SHUTDOWN)
    await harness.task("n1", api.TaskState.PREPARING)
    assert [] == await harness.subscribe(service_ids=["web"]).read_all()


async def test_list_of_missing_nodes_is_truncated(harness: BrokerHarness):
    with pytest.raises(IncompleteError) as caught:
        await harness.subscribe(node_ids=[f"n{number}" for number in range(500)]).read_all()
    assert str(caught.value).endswith("node n19 is not available, and 480 more")


async def test_follow_includes_newly_scheduled_tasks(harness: BrokerHarness):
    first, second = await harness.agent("n1"), await harness.agent("n2")
    await harness.task("n1")
    subscriber = harness.follow(service_ids=["web"])
    subscription = await first.next_subscription()
    assert subscription.options.follow
    await first.publish(first.build_messages(subscription.id, b"one\n", close=False))
    assert [b"one\n"] == await subscriber.next()
    pending = await harness.task("", api.TaskState.PENDING)
    await harness.edit("tasks", pending.id, node_id="n2")
    subscription = await second.next_subscription()
    await second.publish(second.build_messages(subscription.id, b"two\n"))
    assert [b"two\n"] == await subscriber.next()


async def test_follow_resumes_after_agent_reconnects(harness: BrokerHarness):
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber = harness.follow(service_ids=["web"])
    subscription = await agent.next_subscription()
    message = api.PublishLogsMessage(subscription_id=subscription.id)
    message.messages.append(agent.line(b"one\n", time=17.5))
    await agent.publish([message])
    assert [b"one\n"] == await subscriber.next()
    await agent.disconnect()
    agent = await harness.agent("n1")
    resumed = await agent.next_subscription()
    assert subscription == resumed
    message.messages.extend([agent.line(b"two\n", time=17.5), agent.line(b"three\n", time=18)])
    await agent.publish([message])
    assert [b"two\n", b"three\n"] == await subscriber.next()


async def test_follow_without_a_backlog_includes_the_lines_of_an_outage(harness: BrokerHarness):
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber, start = harness.follow(service_ids=["web"], tail=-1), harness.clock.now()
    await agent.next_subscription()
    await agent.disconnect()
    agent = await harness.agent("n1")
    resumed = await agent.next_subscription()
    assert (0, start - 1) == (resumed.options.tail, resumed.options.since.seconds)
    lines = [agent.line(b"before\n", time=start - 0.5), agent.line(b"during\n", time=start + 1)]
    await agent.publish([api.PublishLogsMessage(subscription_id=resumed.id, messages=lines)])
    assert [b"during\n"] == await subscriber.next()


@pytest.mark.parametrize("follow", [False, True])
async def test_agents_are_notified_when_subscriber_disconnects(
    harness: BrokerHarness, follow: bool
):
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber = (harness.follow if follow else harness.subscribe)(service_ids=["web"])
    subscription = await agent.next_subscription()
    await subscriber.close()
    closed = await agent.next_subscription()
    assert (subscription.id, True) == (closed.id, closed.close)
    await run_pending()
    assert {} == harness.broker._subscriptions


async def test_closed_subscription_is_not_sent_to_new_agent(harness: BrokerHarness):
    await harness.task("n1")
    subscriber = harness.follow(service_ids=["web"])
    await run_pending()
    await subscriber.close()
    agent = await harness.agent("n1")
    assert agent.subscriptions.empty()
