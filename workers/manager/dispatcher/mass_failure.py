"""The rescheduling pause that follows the loss of many nodes at once.

Such a loss usually means that the managers were cut off and the tasks are still running. Nodes that
disappear together reach their deadlines at different times, so those that are merely overdue count
too. The pause is stored before the first of them is marked down, and the orchestrators keep the
tasks of down nodes while it exists.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Iterable
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.node_loss_pb2 import Pause
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rules.lifecycle import node_loss
from swarmd.store import ReadTx, Store, WriteTx, get_cluster
from workers.manager.common import cluster_settings
from workers.manager.dispatcher.sessions import Sessions

MIN_LOST_NODES: Final = 2
WINDOW_SECONDS: Final = 60.0
"""Nodes that are marked down within this time count as one failure."""
SETTLE_SECONDS: Final = 30.0
"""How long the remaining nodes have to return once the loss is below the threshold."""
_POLL_SECONDS: Final = 1.0

log = get_logger(__name__)


def is_mass_failure(lost: int, total: int, threshold_percent: int) -> bool:
    """Return whether a loss exceeds the threshold."""
    return lost >= MIN_LOST_NODES and 100 * lost > threshold_percent * total


def _countable(tx: ReadTx, node_ids: Iterable[str]) -> set[str]:
    """Return the nodes whose loss counts: those that were not removed or demoted while offline.

    Both show that the operator knows of the loss. `--force-new-cluster` demotes the lost managers.
    """
    return {
        node.id
        for node in filter(None, map(tx.nodes.get, node_ids))
        if not (node.role == api.NodeRole.WORKER and node.certificate.role == api.NodeRole.MANAGER)
    }


def resume(tx: WriteTx) -> bool:
    """End the pause, and return whether there was one."""
    pauses = tx.pauses.find()
    for pause in pauses:
        tx.pauses.delete(pause.id)
    return bool(pauses)


class MassFailure:
    """Starts and ends the pause. `silent` returns the nodes whose hosts do not answer probes."""

    def __init__(
        self, store: Store, sessions: Sessions, silent: Callable[[], Collection[str]], clock: Clock
    ) -> None:
        self._store = store
        self._sessions = sessions
        self._silent = silent
        self._clock = clock
        self._lost_at: dict[str, float] = {}
        self._paused_at: dict[str, float] = {}  # nodes that have not returned since their pause
        self._overdue: list[str] = []
        self._scanned_at = -math.inf
        self._started = asyncio.Event()

    async def run(self) -> None:
        """End each pause when its nodes return or it times out, until cancelled."""
        self._lost_at.clear()
        self._paused_at.clear()
        for pause in self._store.view().pauses.find():
            await self._supervise(pause, is_inherited=True)
        while True:
            await self._started.wait()
            self._started.clear()
            for pause in self._store.view().pauses.find():
                await self._supervise(pause, is_inherited=False)

    async def check(self, expired: Collection[str]) -> None:
        """Start a pause if necessary. Call this before marking the `expired` nodes as down."""
        while (pause := self._evaluate(expired)) is not None:
            try:
                await self._store.update(lambda tx: tx.pauses.create(pause))
            except SwarmError as error:
                log.warning("failed to pause rescheduling; retrying", extra=fields(reason=error))
                await self._clock.sleep(_POLL_SECONDS)
            else:
                log.warning(node_loss.describe_pause(pause, self._clock.now()))
        if len(self._store.view().pauses):
            self._started.set()

    def _evaluate(self, expired: Collection[str]) -> Pause | None:
        view, now = self._store.view(), self._clock.monotonic()
        cluster = get_cluster(view)
        if cluster is None or len(view.pauses):
            return None
        sessions = self._sessions
        self._lost_at = {
            node_id: lost_at
            for node_id, lost_at in self._lost_at.items()
            if now - lost_at < WINDOW_SECONDS and not sessions.is_responsive(node_id)
        } | {node_id: now for node_id in expired if sessions.is_expected(node_id)}
        if now - self._scanned_at >= _POLL_SECONDS:  # not once for every node that goes down
            self._overdue, self._scanned_at = sessions.overdue(), now
        overdue = (node_id for node_id in self._overdue if not sessions.is_responsive(node_id))
        self._paused_at = {
            node_id: paused_at
            for node_id, paused_at in self._paused_at.items()
            if view.nodes.get(node_id) and sessions.last_call(node_id) <= paused_at
        }
        lost = _countable(view, (*self._lost_at, *overdue, *self._silent()))
        lost -= self._paused_at.keys()
        total = len(sessions) + sum(node_id not in sessions for node_id in lost)
        settings = cluster_settings.read(view)
        if not is_mass_failure(len(lost), total, settings.mass_failure_threshold):
            return None
        return Pause(
            id=cluster.id,
            node_ids=sorted(lost),
            total_nodes=total,
            timeout_seconds=settings.mass_failure_timeout,
        )

    async def _supervise(self, pause: Pause, *, is_inherited: bool) -> None:
        """Wait until the pause has ended. The time under earlier leaders counts."""
        # The same nodes must not cause a second pause, even if this one ends before they are down.
        self._lost_at.clear()
        self._paused_at |= dict.fromkeys(pause.node_ids, self._clock.monotonic())
        age = max(0.0, self._clock.now() - times.seconds(pause.meta.created_at))
        severe_at = self._clock.monotonic()
        deadline = severe_at - age + pause.timeout_seconds
        went_down = set(pause.node_ids if is_inherited else ())
        while self._store.view().pauses.get(pause.id) == pause:
            view, now, silent = self._store.view(), self._clock.monotonic(), self._silent()
            missing = {
                node_id
                for node_id in _countable(view, pause.node_ids)
                if node_id in silent or not self._sessions.is_responsive(node_id)
            }
            went_down.update(node_id for node_id in missing if node_id not in self._sessions)
            limits = pause.total_nodes, cluster_settings.read(view).mass_failure_threshold
            if is_mass_failure(len(missing), *limits):
                severe_at = now
            # Nodes that were only late are no reason to keep the tasks of the others waiting.
            is_over = not missing or not is_mass_failure(len(missing | went_down), *limits)
            if is_over or now >= min(deadline, severe_at + SETTLE_SECONDS):
                (result,) = await self._store.batch([resume])
                if result is True:
                    log.info("rescheduling resumed", extra=fields(missing_nodes=len(missing)))
                    return
            await self._clock.sleep(_POLL_SECONDS)
