"""What a subscriber gets: all that its nodes say, and at the end whose output is missing."""

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError
from tests.unit.manager.log_broker.helpers import DOWN, BrokerHarness, run_pending
from workers.manager.log_broker.server import RESPONSE_TIMEOUT_SECONDS
from workers.manager.log_broker.subscriptions import IncompleteError


async def test_a_service_s_output_comes_from_all_of_its_nodes(talk: BrokerHarness):
    agents = [await talk.agent(name) for name in ("n1", "n2")]
    for agent in agents:
        await talk.task(agent.node_id)
    subscriber = talk.subscribe(service_ids=["web"])
    for agent in agents:
        asked = await agent.next_subscription()
        assert ["web"] == asked.selector.service_ids
        await agent.publish(agent.build_messages(asked.id, b"one\n", b"two\n"))
    assert 2 * [b"one\n", b"two\n"] == await subscriber.read_all()


async def test_a_task_s_output_is_asked_of_its_node_alone(talk: BrokerHarness):
    first, second = await talk.agent("n1"), await talk.agent("n2")
    task = await talk.task("n2")
    subscriber = talk.subscribe(task_ids=[task.id])
    asked = await second.next_subscription()
    await second.publish(second.build_messages(asked.id, b"hello\n"))
    assert [b"hello\n"] == await subscriber.read_all()
    assert first.subscriptions.empty()


async def test_nothing_to_show_ends_at_once(talk: BrokerHarness):
    assert [] == await talk.subscribe(service_ids=["unknown"], task_ids=["unknown"]).read_all()


@pytest.mark.parametrize("selector", [None, api.LogSelector()])
async def test_a_selector_is_needed(talk: BrokerHarness, selector):
    request = api.SubscribeLogsRequest(selector=selector)
    with pytest.raises(InvalidArgumentError, match="log selector must"):
        await anext(talk.broker.SubscribeLogs(request, None))


async def test_an_unknown_node_is_named(talk: BrokerHarness):
    with pytest.raises(IncompleteError, match="node nobody is not available"):
        await talk.subscribe(node_ids=["nobody"]).read_all()


async def test_a_node_without_an_agent_is_named_after_what_the_others_said(talk: BrokerHarness):
    agent = await talk.agent("n1")
    absent = await talk.agent("n2")
    await absent.disconnect()
    for name in ("n1", "n2"):
        await talk.task(name)
    subscriber = talk.subscribe(service_ids=["web"])
    asked = await agent.next_subscription()
    await agent.publish(agent.build_messages(asked.id, b"hello\n"))
    assert [b"hello\n"] == await subscriber.next()
    with pytest.raises(IncompleteError, match=r"node host-n2 \(n2\) is not available"):
        await subscriber.next()


async def test_a_node_that_is_down_is_not_waited_for_though_its_stream_is_open(talk: BrokerHarness):
    await talk.agent("n1")
    await talk.edit("nodes", "n1", status=api.NodeStatus(state=DOWN))
    await talk.task("n1")
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) is not available"):
        await talk.subscribe(service_ids=["web"]).read_all()


async def test_a_node_that_goes_down_is_not_waited_for(talk: BrokerHarness):
    agent = await talk.agent("n1")
    await talk.task("n1")
    subscriber = talk.subscribe(service_ids=["web"])
    await agent.next_subscription()
    await talk.edit("nodes", "n1", status=api.NodeStatus(state=DOWN))
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) is down"):
        await subscriber.read_all()


async def test_a_node_that_is_removed_is_not_waited_for(talk: BrokerHarness):
    agent = await talk.agent("n1")
    await talk.task("n1")
    subscriber = talk.subscribe(service_ids=["web"])
    await agent.next_subscription()
    await talk.store.update(lambda tx: tx.nodes.delete("n1"))
    with pytest.raises(IncompleteError, match="node n1 is down"):
        await subscriber.read_all()


async def test_an_agent_that_disconnects_is_not_waited_for(talk: BrokerHarness):
    agent = await talk.agent("n1")
    await talk.task("n1")
    subscriber = talk.subscribe(service_ids=["web"])
    await agent.next_subscription()
    await agent.disconnect()
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) disconnected"):
        await subscriber.read_all()


async def test_an_agent_that_says_nothing_is_given_up(talk: BrokerHarness):
    agent = await talk.agent("n1")
    await talk.task("n1")
    subscriber = talk.subscribe(service_ids=["web"])
    await agent.next_subscription()
    await talk.clock.wait_sleepers()
    talk.clock.advance(seconds=RESPONSE_TIMEOUT_SECONDS)
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) does not answer"):
        await subscriber.read_all()


async def test_a_task_without_a_node_is_named(talk: BrokerHarness):
    task = await talk.task("", api.TaskState.PENDING)
    with pytest.raises(IncompleteError, match=f"{task.id} has not been scheduled"):
        await talk.subscribe(task_ids=[task.id]).read_all()


async def test_a_service_s_tasks_that_never_ran_are_passed_over(talk: BrokerHarness):
    await talk.task("", api.TaskState.PENDING)
    await talk.task("n1", api.TaskState.PREPARING)
    assert [] == await talk.subscribe(service_ids=["web"]).read_all()


async def test_hundreds_of_missing_nodes_fit_one_line(talk: BrokerHarness):
    with pytest.raises(IncompleteError) as caught:
        await talk.subscribe(node_ids=[f"n{number}" for number in range(500)]).read_all()
    assert str(caught.value).endswith("node n19 is not available, and 480 more")


async def test_who_follows_gets_what_comes_later_from_nodes_that_come_later(talk: BrokerHarness):
    first, second = await talk.agent("n1"), await talk.agent("n2")
    await talk.task("n1")
    subscriber = talk.follow(service_ids=["web"])
    asked = await first.next_subscription()
    assert asked.options.follow
    await first.publish(first.build_messages(asked.id, b"one\n", close=False))
    assert [b"one\n"] == await subscriber.next()
    pending = await talk.task("", api.TaskState.PENDING)
    await talk.edit("tasks", pending.id, node_id="n2")
    asked = await second.next_subscription()
    await second.publish(second.build_messages(asked.id, b"two\n"))
    assert [b"two\n"] == await subscriber.next()


async def test_who_follows_is_told_of_an_agent_that_comes_back_what_is_new(talk: BrokerHarness):
    agent = await talk.agent("n1")
    await talk.task("n1")
    subscriber = talk.follow(service_ids=["web"])
    asked = await agent.next_subscription()
    message = api.PublishLogsMessage(subscription_id=asked.id)
    message.messages.append(agent.line(b"one\n", time=17.5))
    await agent.publish([message])
    assert [b"one\n"] == await subscriber.next()
    await agent.disconnect()
    agent = await talk.agent("n1")
    again = await agent.next_subscription()
    assert (17, 500_000_000) == (again.options.since.seconds, again.options.since.nanos)
    await agent.publish(agent.build_messages(again.id, b"two\n"))
    assert [b"two\n"] == await subscriber.next()


@pytest.mark.parametrize("follow", [False, True])
async def test_agents_hear_when_a_subscriber_left(talk: BrokerHarness, follow: bool):
    agent = await talk.agent("n1")
    await talk.task("n1")
    subscriber = (talk.follow if follow else talk.subscribe)(service_ids=["web"])
    asked = await agent.next_subscription()
    await subscriber.close()
    over = await agent.next_subscription()
    assert (asked.id, True) == (over.id, over.close)
    await run_pending()
    assert {} == talk.broker._subscriptions


async def test_a_subscription_that_came_and_went_unread_is_not_told(talk: BrokerHarness):
    await talk.task("n1")
    subscriber = talk.follow(service_ids=["web"])
    await run_pending()
    await subscriber.close()
    agent = await talk.agent("n1")
    assert agent.subscriptions.empty()
