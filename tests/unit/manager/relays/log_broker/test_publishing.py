"""Tests for the validation and backpressure of PublishLogs."""

import asyncio

import pytest

from swarmd import api
from swarmd.errors import InvalidArgumentError, NotFoundError, PermissionDeniedError
from tests.unit.manager.relays.log_broker.harness import BrokerHarness, run_pending
from workers.manager.relays.log_broker.outbox import MAX_BYTES, Outbox
from workers.manager.relays.log_broker.subscriptions import IncompleteError


async def subscribe(harness: BrokerHarness, **selector):
    """Return a subscriber, the agent of its only node and the subscription ID."""
    agent = await harness.agent("n1")
    await harness.task("n1")
    subscriber = harness.subscribe(service_ids=["web"])
    return subscriber, agent, (await agent.next_subscription()).id


async def test_unknown_subscription_is_rejected(harness: BrokerHarness):
    agent = await harness.agent("n1")
    with pytest.raises(NotFoundError):
        await agent.publish(agent.build_messages("unknown", b"hello\n"))


async def test_subscription_id_is_required(harness: BrokerHarness):
    agent = await harness.agent("n1")
    with pytest.raises(InvalidArgumentError, match="missing subscription ID"):
        await agent.publish([api.PublishLogsMessage(close=True)])


async def test_stream_cannot_mix_subscriptions(harness: BrokerHarness):
    _, agent, subscription_id = await subscribe(harness)
    messages = [
        *agent.build_messages(subscription_id, b"1\n", close=False),
        *agent.build_messages("another", b"2\n"),
    ]
    with pytest.raises(InvalidArgumentError, match="different subscription IDs"):
        await agent.publish(messages)


@pytest.mark.parametrize("node_id", ["n2", ""])
async def test_node_cannot_publish_for_another_node(harness: BrokerHarness, node_id: str):
    subscriber, agent, subscription_id = await subscribe(harness)
    message = api.PublishLogsMessage(subscription_id=subscription_id)
    message.messages.append(agent.line(b"lie\n"))
    message.messages[0].context.node_id = node_id
    with pytest.raises(PermissionDeniedError, match="invalid NodeID"):
        await agent.publish([message])
    with pytest.raises(IncompleteError, match=r"node host-n1 \(n1\) stopped sending logs"):
        await subscriber.read_all()


async def test_end_of_stream_implies_close(harness: BrokerHarness):
    subscriber, agent, subscription_id = await subscribe(harness)
    await agent.publish(agent.build_messages(subscription_id, b"hello\n", close=False))
    assert [b"hello\n"] == await subscriber.read_all()


async def test_empty_message_does_not_end_subscription(harness: BrokerHarness):
    subscriber, agent, subscription_id = await subscribe(harness)
    empty = api.PublishLogsMessage(subscription_id=subscription_id)
    await agent.publish([empty, *agent.build_messages(subscription_id, b"hello\n")])
    assert [b"hello\n"] == await subscriber.read_all()


async def test_interrupted_stream_is_reported(harness: BrokerHarness):
    subscriber, agent, subscription_id = await subscribe(harness)

    async def interrupted():
        yield agent.build_messages(subscription_id, b"hello\n")[0]
        raise ConnectionError

    with pytest.raises(ConnectionError):
        await agent.publishing(interrupted())
    assert [b"hello\n"] == await subscriber.next()
    with pytest.raises(IncompleteError, match="stopped sending logs"):
        await subscriber.next()


async def test_slow_subscriber_blocks_only_its_publisher(
    harness: BrokerHarness,
):
    slow, agent, subscription_id = await subscribe(harness)
    published = 0

    async def endless():
        nonlocal published
        while True:
            published += 1
            yield agent.build_messages(subscription_id, bytes(64 << 10))[0]

    publishing = harness.spawn(agent.publishing(endless()))
    await run_pending()
    await run_pending()
    assert not publishing.done()
    assert MAX_BYTES / (64 << 10) <= published <= MAX_BYTES / (64 << 10) + 8

    other = harness.subscribe(service_ids=["web"])
    subscription = await agent.next_subscription()
    await agent.publish(agent.build_messages(subscription.id, b"hello\n"))
    assert [b"hello\n"] == await other.read_all()

    before = published
    await slow.next()
    await slow.next()
    await run_pending()
    assert published > before


async def test_blocked_publisher_fails_when_subscriber_disconnects(harness: BrokerHarness):
    subscriber, agent, subscription_id = await subscribe(harness)

    async def endless():
        while True:
            yield agent.build_messages(subscription_id, bytes(256 << 10))[0]

    publishing = harness.spawn(agent.publishing(endless()))
    await run_pending()
    await subscriber.close()
    with pytest.raises(NotFoundError):
        await asyncio.wait_for(publishing, 60)


async def test_outbox_batches_messages_within_size_limit():
    outbox = Outbox("s")
    for _ in range(100):
        await outbox.put([api.LogMessage(data=b"line\n")])
    await outbox.put([api.LogMessage(data=bytes(900 << 10))])
    await outbox.close()
    assert [100, 1, 0] == [len(await outbox.next()) for _ in range(3)]


async def test_new_listener_replaces_previous_stream(
    harness: BrokerHarness,
):
    subscriber, first, subscription_id = await subscribe(harness)
    second = await harness.agent("n1")
    assert subscription_id == (await second.next_subscription()).id
    assert first.listening.done()
    await second.publish(second.build_messages(subscription_id, b"hello\n"))
    assert [b"hello\n"] == await subscriber.read_all()


async def test_invalid_timestamp_is_replaced_by_the_managers_time(harness: BrokerHarness):
    subscriber, agent, subscription_id = await subscribe(harness)
    messages = agent.build_messages(subscription_id, b"late\n")
    messages[0].messages[0].timestamp.seconds = 2**62
    await agent.publish(messages)
    (entry,) = (await subscriber._first).messages
    assert harness.clock.now() == entry.timestamp.seconds
