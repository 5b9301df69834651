"""Notice an agent that exits while the outcome of a change depends on its reports.

Its node would stay ready until the heartbeat deadline, which is later than the end of a monitor
period. A new task that has crashed would then count as working.
"""

from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.common.clock import Clock
from swarmd.rules import defaults
from swarmd.store import ReadTx, Store, by
from workers.manager.dispatcher.heartbeats import Deadlines
from workers.manager.dispatcher.sessions import Feed, Feeds, Sessions
from workers.manager.dispatcher.status_updates import NodeReport, StatusUpdates

_RECONNECT_SECONDS: Final = 0.5  # An agent opens a new stream whenever its description changes.
_REPORT: Final = NodeReport(api.NodeStatus.State.UNKNOWN, "waiting for the agent to reconnect")


class Disconnects:
    """The nodes whose session stream has just closed."""

    def __init__(
        self, store: Store, clock: Clock, sessions: Sessions, streams: Feeds, updates: StatusUpdates
    ) -> None:
        self._store = store
        self._clock = clock
        self._sessions = sessions
        self._streams = streams
        self._updates = updates
        self._deadlines = Deadlines(clock)

    @contextmanager
    def open_stream(self, node_id: str) -> Iterator[Feed]:
        """Register a session's stream, and expect another one after it has closed."""
        try:
            with self._streams.open(node_id) as feed:
                yield feed
        finally:
            if _has_monitored_task(self._store.view(), node_id, self._clock.now()):
                self._deadlines.set(node_id, _RECONNECT_SECONDS)

    async def run(self) -> None:
        """Mark the nodes that have not reconnected as unknown."""
        while True:
            for node_id in await self._deadlines.next_due():
                if node_id not in self._streams and self._seems_ready(node_id):
                    self._updates.report_node(node_id, _REPORT)

    def _seems_ready(self, node_id: str) -> bool:
        """Return False also for an expiry, a shutdown or a restart that is not stored yet."""
        if not self._sessions.is_expected(node_id) or self._sessions.is_restarting(node_id):
            return False
        return nodes.is_ready(self._store.view().nodes.get(node_id))


def _has_monitored_task(tx: ReadTx, node_id: str, now: float) -> bool:
    return any(
        services.update_in_progress(service)
        or now - tasks.since(task) < defaults.monitor(service.spec.update)
        for task in filter(tasks.is_running, tx.tasks.find(by.node(node_id)))
        if (service := tx.services.get(task.service_id))
    )
