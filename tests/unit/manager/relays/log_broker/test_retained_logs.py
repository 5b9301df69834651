"""Tests for asking nodes without tasks for their logs, and for ordering the lines of all nodes."""

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.rules.runtime import task_logs
from swarmd.rules.settings import kinds
from tests.unit.manager.relays.log_broker.harness import DOWN, Agent, BrokerHarness, run_pending
from workers.manager.relays.log_broker.server import ORDER_TIMEOUT_SECONDS, RESPONSE_TIMEOUT_SECONDS
from workers.manager.relays.log_broker.subscriptions import IncompleteError


async def current_agent(harness: BrokerHarness, node_id: str) -> Agent:
    agent, description = await harness.agent(node_id), api.NodeDescription()
    kinds.describe(description)
    await harness.edit("nodes", node_id, description=description)
    return agent


async def publish(agent: Agent, *seconds: int) -> None:
    subscription = await agent.next_subscription()
    lines = [agent.line(b"%d" % second, time=second) for second in seconds]
    await agent.publish([api.PublishLogsMessage(subscription_id=subscription.id, messages=lines)])


async def test_lines_of_nodes_without_tasks_are_merged_by_time(harness: BrokerHarness):
    first, second = await current_agent(harness, "n1"), await current_agent(harness, "n2")
    older_release = await harness.agent("n3")
    subscriber = harness.subscribe(service_ids=["web"])
    await publish(first, 1, 4, 5)
    await publish(second, 2, 3, 6)
    assert [b"1", b"2", b"3", b"4", b"5", b"6"] == await subscriber.read_all()
    assert older_release.subscriptions.empty()


async def test_unavailable_node_without_tasks_is_skipped(harness: BrokerHarness):
    up, down, failing = [await current_agent(harness, f"n{number}") for number in range(3)]
    await harness.edit("nodes", down.node_id, status=api.NodeStatus(state=DOWN))
    subscriber = harness.subscribe(service_ids=["web"])
    await publish(up, 1)
    await harness.edit("nodes", failing.node_id, status=api.NodeStatus(state=DOWN))
    assert [b"1"] == await subscriber.read_all()
    assert down.subscriptions.empty()


async def test_reconnecting_node_without_tasks_is_asked(harness: BrokerHarness):
    await (await current_agent(harness, "n1")).disconnect()
    subscriber = harness.subscribe(service_ids=["web"])
    await run_pending()
    agent = await harness.agent("n1")
    assert not agent.subscriptions.empty()
    await publish(agent, 1)
    assert [b"1"] == await subscriber.read_all()


async def test_silent_node_delays_the_others_only_briefly(harness: BrokerHarness):
    agent = await current_agent(harness, "n1")
    await current_agent(harness, "silent")
    subscriber = harness.subscribe(service_ids=["web"])
    await publish(agent, 1)
    await run_pending()
    harness.clock.advance(seconds=ORDER_TIMEOUT_SECONDS)
    assert [b"1"] == await subscriber.next()
    harness.clock.advance(seconds=RESPONSE_TIMEOUT_SECONDS)
    with pytest.raises(IncompleteError, match="did not respond"):
        await subscriber.read_all()


def test_until_survives_serialization():
    options = api.LogSubscriptionOptions(tail=-3)
    assert task_logs.get_until(options) is None
    task_logs.set_until(options, times.timestamp(12.5))
    sent = api.SubscriptionMessage(options=options).SerializeToString()
    assert (0, 12.5) == task_logs.time_range(api.SubscriptionMessage.FromString(sent).options)
