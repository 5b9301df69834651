"""The Logs service for subscribers and the LogBroker service for agents."""

import asyncio
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable
from functools import partial
from random import Random
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, times
from swarmd.api.protos.logbroker_pb2_grpc import LogBrokerServicer, LogsServicer
from swarmd.common import ids
from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks
from swarmd.errors import InvalidArgumentError, NotFoundError, PermissionDeniedError
from swarmd.rpc.authorize import get_caller
from swarmd.store import Deleted, Select, Store, Updated, Watcher
from swarmd.store.events import AnyChange
from workers.manager.relays.log_broker.subscriptions import Subscription

RESPONSE_TIMEOUT_SECONDS: Final = 30.0
"""The time that a node has to send its first message for a subscription."""

ORDER_TIMEOUT_SECONDS: Final = 2.0
"""The time for which a silent node delays the lines of the others, to keep them in order."""

_DOWN: Final = api.NodeStatus.State.DOWN


class LogBroker(LogsServicer, LogBrokerServicer):
    """The servicer for Logs and LogBroker."""

    def __init__(self, store: Store, clock: Clock, rng: Random) -> None:
        self._store = store
        self._clock = clock
        self._rng = rng
        self._subscriptions: dict[str, Subscription] = {}
        self._listeners: dict[str, _Listener] = {}

    # Subscribers.

    async def SubscribeLogs(
        self, request: api.SubscribeLogsRequest, context: Any
    ) -> AsyncGenerator[api.SubscribeLogsMessage, None]:
        """Stream log messages. Raises IncompleteError at the end if some are missing."""
        _check_request(request)
        subscription = Subscription(
            ids.new_id(self._rng), request.selector, request.options, self._clock.now()
        )
        self._subscriptions[subscription.id] = subscription
        owned = OwnedTasks()
        runner = owned.start(self._run_subscription(subscription))
        try:
            while messages := await subscription.outbox.next():
                yield api.SubscribeLogsMessage(messages=messages)
            await runner
            subscription.check()
        finally:
            self._unsubscribe(subscription)
            await owned.close()

    async def _run_subscription(self, subscription: Subscription) -> None:
        """Request logs from the nodes, and close the outbox when all of them have finished."""
        try:
            async with asyncio.TaskGroup() as group:
                watching = group.create_task(self._watch(subscription))
                waiting = group.create_task(self._expire_unresponsive(subscription))
                group.create_task(subscription.sequencer.run())
                await subscription.finished.wait()
                subscription.sequencer.end()
                watching.cancel()
                waiting.cancel()
        finally:
            await subscription.outbox.close()

    async def _watch(self, subscription: Subscription) -> None:
        """Send the subscription to the matching nodes, including those that match later."""
        await self._store.follow(partial(self._follow, subscription), *_selects(subscription))

    async def _follow(self, subscription: Subscription, watcher: Watcher) -> None:
        self._notify_nodes(subscription, subscription.match(self._store.view()))
        async for events in watcher:
            for event in events:
                obj = getattr(event, "object", None)
                if isinstance(obj, api.Task):
                    self._notify_nodes(subscription, subscription.add_task(obj))
                elif isinstance(obj, api.Node):
                    subscription.lose_node(obj.id, f"{self._describe_node(obj.id)} is down")

    async def _expire_unresponsive(self, subscription: Subscription) -> None:
        deadline = self._clock.monotonic() + RESPONSE_TIMEOUT_SECONDS
        await self._clock.sleep(ORDER_TIMEOUT_SECONDS)
        for node_id in subscription.unresponsive:
            subscription.sequencer.finish(node_id)
        if (remaining := deadline - self._clock.monotonic()) > 0:
            await self._clock.sleep(remaining)
        if not subscription.follow:
            for node_id in subscription.unresponsive:
                subscription.finish_node(node_id, f"{self._describe_node(node_id)} did not respond")

    def _notify_nodes(self, subscription: Subscription, node_ids: Iterable[str]) -> None:
        for node_id in node_ids:
            listener = self._listeners.get(node_id)
            node = self._store.view().nodes.get(node_id)
            # An agent reconnects whenever its description or its certificate changes.
            if nodes.is_down(node) or (node is None and listener is None):
                subscription.finish_node(
                    node_id, f"{self._describe_node(node_id)} is not available"
                )
            if listener is not None:
                listener.wake()

    def _unsubscribe(self, subscription: Subscription) -> None:
        self._subscriptions.pop(subscription.id, None)
        for node_id in subscription.nodes:
            if node_id in self._listeners:
                self._listeners[node_id].wake()

    def _describe_node(self, node_id: str) -> str:
        node = self._store.view().nodes.get(node_id)
        hostname = node.description.hostname if node is not None else ""
        return f"node {hostname} ({node_id})" if hostname else f"node {node_id}"

    # Agents.

    async def ListenSubscriptions(
        self, request: api.ListenSubscriptionsRequest, context: Any
    ) -> AsyncIterator[api.SubscriptionMessage]:
        """Stream the calling node's subscriptions. A new call replaces the previous stream."""
        node_id = get_caller(context).node_id
        listener = _Listener(node_id, lambda: self._subscriptions_for(node_id))
        previous = self._listeners.get(node_id)
        self._listeners[node_id] = listener
        if previous is not None:
            previous.end()
        try:
            async for message in listener.messages():
                yield message
        finally:
            if self._listeners.get(node_id) is listener:
                del self._listeners[node_id]
                self._handle_disconnect(node_id)

    async def PublishLogs(
        self, request_iterator: AsyncIterator[api.PublishLogsMessage], context: Any
    ) -> api.PublishLogsResponse:
        """Relay a node's logs for one subscription, at the pace of the subscriber."""
        node_id = get_caller(context).node_id
        subscription: Subscription | None = None
        failure = f"{self._describe_node(node_id)} stopped sending logs"
        try:
            async for message in request_iterator:
                subscription = self._get_subscription(message, subscription)
                if message.close:
                    break
                _check_sender(message, node_id)
                for entry in message.messages:
                    if not times.is_valid(entry.timestamp):
                        entry.timestamp.CopyFrom(times.timestamp(self._clock.now()))
                await subscription.publish(node_id, message.messages)
            failure = ""
        finally:
            if subscription is not None:
                subscription.finish_node(node_id, failure)
        return api.PublishLogsResponse()

    def _get_subscription(
        self, message: api.PublishLogsMessage, previous: Subscription | None
    ) -> Subscription:
        if not message.subscription_id:
            raise InvalidArgumentError("missing subscription ID")
        if previous is not None and previous.id != message.subscription_id:
            raise InvalidArgumentError("different subscription IDs in the same session")
        subscription = self._subscriptions.get(message.subscription_id)
        if subscription is None:
            raise NotFoundError("subscription", message.subscription_id)
        return subscription

    def _subscriptions_for(self, node_id: str) -> dict[str, Subscription]:
        return {key: sub for key, sub in self._subscriptions.items() if sub.expects(node_id)}

    def _handle_disconnect(self, node_id: str) -> None:
        for subscription in self._subscriptions_for(node_id).values():
            if subscription.has_responded(node_id):  # Otherwise the next stream asks again.
                subscription.finish_node(node_id, f"{self._describe_node(node_id)} disconnected")


class _Listener:
    """An agent's ListenSubscriptions stream, which sends new and closed subscriptions."""

    def __init__(
        self, node_id: str, get_subscriptions: Callable[[], dict[str, Subscription]]
    ) -> None:
        self._node_id = node_id
        self._get_subscriptions = get_subscriptions
        self._sent: dict[str, Subscription] = {}
        self._wake = asyncio.Event()
        self._is_closed = False

    def wake(self) -> None:
        """Signal that the node's subscriptions may have changed."""
        self._wake.set()

    def end(self) -> None:
        """Close this stream because the agent has opened a new one."""
        self._is_closed = True
        self._wake.set()

    async def messages(self) -> AsyncIterator[api.SubscriptionMessage]:
        while not self._is_closed:
            current = self._get_subscriptions()
            closed = [sub for key, sub in self._sent.items() if key not in current]
            new = [sub for key, sub in current.items() if key not in self._sent]
            self._sent = current
            self._wake.clear()
            for subscription in closed:
                yield subscription.message(self._node_id, close=True)
            for subscription in new:
                yield subscription.message(self._node_id)
            await self._wake.wait()


def _selects(subscription: Subscription) -> list[Select[Any]]:
    """Select nodes that go down and, when following, changes in task placement."""

    def is_new_placement(event: AnyChange) -> bool:
        same_node = isinstance(event, Updated) and event.old.node_id == event.object.node_id
        return not same_node and subscription.selects(event.object)

    def went_down(event: AnyChange) -> bool:
        is_gone = isinstance(event, Deleted) or event.object.status.state == _DOWN
        return is_gone and subscription.expects(event.object.id)

    down = Select(api.Node, {Updated, Deleted}, went_down)
    return [down, Select(api.Task, where=is_new_placement)] if subscription.follow else [down]


def _check_request(request: api.SubscribeLogsRequest) -> None:
    if not request.HasField("selector"):
        raise InvalidArgumentError("log selector must be provided")
    selector = request.selector
    if not (selector.service_ids or selector.task_ids or selector.node_ids):
        raise InvalidArgumentError("log selector must not be empty")


def _check_sender(message: api.PublishLogsMessage, node_id: str) -> None:
    """Reject log messages that claim to come from another node."""
    for entry in message.messages:
        if entry.context.node_id != node_id:
            raise PermissionDeniedError(
                f"invalid NodeID: expected={node_id};received={entry.context.node_id}"
            )
