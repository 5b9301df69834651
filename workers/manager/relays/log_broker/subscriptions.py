"""The state of a log subscription."""

import asyncio
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain
from typing import Final

from swarmd import api
from swarmd.api import nodes, tasks, times
from swarmd.errors import SwarmError
from swarmd.rules.lifecycle import one_off
from swarmd.rules.runtime import log_blocks
from swarmd.rules.runtime.log_positions import LogPositions
from swarmd.store import ReadTx, by
from workers.manager.relays.log_broker.outbox import Outbox
from workers.manager.relays.log_broker.sequencer import Sequencer

_RUNNING: Final = api.TaskState.RUNNING
_MAX_LISTED: Final = 20


class IncompleteError(SwarmError):
    """Some logs could not be retrieved. The message lists the affected nodes and tasks."""

    def __init__(self, reasons: list[str]) -> None:
        listed = reasons[:_MAX_LISTED]
        more = [f"and {len(reasons) - _MAX_LISTED} more"] if len(reasons) > _MAX_LISTED else []
        super().__init__(f"the log is incomplete: {', '.join([*listed, *more])}")


class Subscription:
    """A SubscribeLogs request and the progress of its nodes.

    Unless it follows the logs, a subscription ends when every node has finished or failed.
    """

    def __init__(
        self,
        subscription_id: str,
        selector: api.LogSelector,
        options: api.LogSubscriptionOptions,
        now: float,
    ) -> None:
        self.id = subscription_id
        self.options = options
        self.follow = options.follow
        self.selector = selector
        self.outbox = Outbox(subscription_id)
        self.sequencer = Sequencer(self.outbox)
        self.finished = asyncio.Event()
        self._start_nanos = times.to_nanos(now)
        self._positions: dict[str, LogPositions] = {}  # of the nodes that have responded
        self._task_ids = frozenset(selector.task_ids)
        self._service_ids = frozenset(selector.service_ids)
        self._all_nodes: set[str] = set()
        self._unfinished: set[str] = set()
        self._without_tasks: set[str] = set()  # nodes that may only have retained logs
        self._pending: dict[str, str] = {}
        self._failures: dict[str, str] = {}

    @property
    def nodes(self) -> frozenset[str]:
        """The nodes that are expected to send more logs."""
        return frozenset(self._all_nodes if self.follow else self._unfinished)

    def expects(self, node_id: str) -> bool:
        """Return whether the node is in `nodes`, without copying them."""
        return node_id in (self._all_nodes if self.follow else self._unfinished)

    def has_responded(self, node_id: str) -> bool:
        return node_id in self._positions

    @property
    def unresponsive(self) -> frozenset[str]:
        """The nodes that have not responded at all."""
        return frozenset(self.nodes - self._positions.keys())

    def message(self, node_id: str, *, close: bool = False) -> api.SubscriptionMessage:
        """Build the subscription message for a node.

        A node that reconnects resumes where it was interrupted.
        """
        message = api.SubscriptionMessage(
            id=self.id, selector=self.selector, options=self.options, close=close
        )
        if positions := self._positions.get(node_id):
            positions.rewind(message.options)
        elif self.follow and self.options.tail == -1:  # Without a backlog, no response is due.
            self._positions[node_id] = LogPositions(self.options, self._start_nanos)
        return message

    async def publish(self, node_id: str, messages: Sequence[api.LogMessage]) -> None:
        """Pass on a node's messages, in time order unless the subscription follows the logs."""
        if node_id not in self._positions:
            self._positions[node_id] = LogPositions(self.options, self._start_nanos)
        if not self.follow:
            await self.sequencer.put(node_id, messages)
            return
        positions = self._positions[node_id]
        blocks = [positions.omit_replayed(log_blocks.unpack(message)) for message in messages]
        await self.outbox.put([log_blocks.pack(passages) for passages in blocks if passages])
        positions.record(chain.from_iterable(blocks))

    def selects(self, task: api.Task) -> bool:
        """Return whether the selector includes the task or its service."""
        return task.id in self._task_ids or one_off.service_id(task) in self._service_ids

    def match(self, tx: ReadTx) -> list[str]:
        """Resolve the selector and return the newly matched nodes.

        The store does not record where removed tasks ran, so their logs and those of a service
        are also requested from all nodes that retain logs.
        """
        new = self._add_nodes(self.selector.node_ids)
        for task in self._tasks(tx):
            # The logs of a removed node are gone for good, so they cannot fail its services' logs.
            if not task.node_id or tx.nodes.get(task.node_id) or task.id in self._task_ids:
                new += self.add_task(task)
        if self._service_ids or any(tx.tasks.get(key) is None for key in self._task_ids):
            others = self._add_nodes(node.id for node in tx.nodes.find() if _retains_logs(node))
            self._without_tasks.update(others)
            new += others
        self._check_finished()
        return new

    def add_task(self, task: api.Task) -> list[str]:
        """Add a selected task and return its node if that node is new."""
        if task.node_id:
            self._pending.pop(task.id, None)
            self._without_tasks.discard(task.node_id)
            return self._add_nodes([task.node_id])
        if task.id in self._task_ids and not tasks.has_completed(task):  # a rollback may skip it
            self._pending[task.id] = f"task {tasks.name(task)} has not been scheduled"
        return []

    def finish_node(self, node_id: str, failure: str = "") -> None:
        """Mark a node as finished. A failure is reported when the stream ends."""
        if not self.expects(node_id):
            return
        if failure:
            self._failures[node_id] = failure
        self.sequencer.finish(node_id)
        self._unfinished.discard(node_id)
        self._check_finished()

    def lose_node(self, node_id: str, failure: str) -> None:
        """Finish a node that is down, which matters only if it has any logs."""
        has_logs = node_id not in self._without_tasks or self.has_responded(node_id)
        self.finish_node(node_id, failure if has_logs else "")

    def check(self) -> None:
        """Raise IncompleteError if any logs are missing."""
        reasons = [*self._failures.values(), *self._pending.values()]
        if reasons:
            raise IncompleteError(reasons)

    def _tasks(self, tx: ReadTx) -> Iterator[api.Task]:
        """Yield the selected tasks. Unstarted tasks of a service only count when following."""
        for task_id in self._task_ids:
            task = tx.tasks.get(task_id)
            if task is not None:
                yield task
        for service_id in self._service_ids:
            for task in tx.tasks.find(by.service(service_id)):
                if self.follow or task.status.state >= _RUNNING:
                    yield task

    def _add_nodes(self, node_ids: Iterable[str]) -> list[str]:
        new = [node_id for node_id in dict.fromkeys(node_ids) if node_id not in self._all_nodes]
        self._all_nodes.update(new)
        self._unfinished.update(new)
        self.sequencer.expect(new)
        return new

    def _check_finished(self) -> None:
        if not self.follow and not self._unfinished:
            self.finished.set()


def _retains_logs(node: api.Node) -> bool:
    return not (nodes.is_down(node) or nodes.is_foreign(node))
