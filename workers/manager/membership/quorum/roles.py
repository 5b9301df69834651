"""Promotion and demotion of nodes according to their desired role.

A promotion takes effect immediately, and the node's next certificate lets it join the quorum. A
demoted manager is removed from the quorum first, so that its vote is no longer needed. A demoted
leader resigns and leaves the rest to its successor.
"""

import asyncio
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.enums import enum_name
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.store import Select, Store, Updated, Watcher, WriteTx
from swarmd.store.events import Change
from workers.manager.membership.quorum.members import Membership, check_removable

log = get_logger(__name__)
_RETRY_SECONDS: Final = 5.0
_WORKER: Final = api.NodeRole.WORKER


class RoleManager:
    """The leader component that changes roles. `membership` is None if standalone."""

    def __init__(
        self, store: Store, membership: Membership | None, own_id: str, clock: Clock
    ) -> None:
        self._store = store
        self._membership = membership
        self._own_id = own_id
        self._clock = clock
        self._wakeup = asyncio.Event()
        self._logged_errors: dict[str, str] = {}

    async def run(self) -> None:
        """Reconcile roles until cancelled, retrying changes that fail."""
        async with asyncio.TaskGroup() as group:
            group.create_task(
                self._store.follow(self._follow, Select(api.Node, where=_is_relevant))
            )
            while True:
                self._wakeup.clear()
                converged = await self._reconcile()
                await wait_event(self._wakeup, self._clock, None if converged else _RETRY_SECONDS)

    async def _follow(self, watcher: Watcher) -> None:
        self._wakeup.set()
        async for _ in watcher:
            self._wakeup.set()

    async def _reconcile(self) -> bool:
        """Apply pending role changes. Returns True if there were none."""
        pending = [node.id for node in self._store.view().nodes.find() if _needs_role_change(node)]
        self._logged_errors = {
            name: reason for name, reason in self._logged_errors.items() if name in pending
        }
        for node_id in pending:
            try:
                await self._change_role(node_id)
            except SwarmError as error:
                self._log_error(node_id, str(error))
        return not pending

    def _log_error(self, node_id: str, reason: str) -> None:
        """Log each reason once: the change is retried many times."""
        if self._logged_errors.get(node_id) != reason:
            self._logged_errors[node_id] = reason
            log.warning(
                "cannot change a node's role yet", extra=fields(node=node_id, reason=reason)
            )

    async def _change_role(self, node_id: str) -> None:
        """Change a node's role.

        Raises UnavailableError, or FailedPreconditionError if the change would break the quorum.
        """
        if self._membership is not None:
            if node_id != self._own_id:
                await self._membership.wait_for_handover(node_id)
            members = await self._membership.members()
            node = self._store.view().nodes.get(node_id)  # it may have changed during the await
            if node is None or not _needs_role_change(node):
                return
            if node.spec.desired_role == _WORKER and node_id in members:
                check_removable(members, node_id, self._reachable())
                if node_id == self._own_id:
                    await self._store.step_down()
                    return
                await self._membership.remove(members[node_id])
        elif node_id == self._own_id:
            return
        role = await self._store.update(lambda tx: _apply_desired_role(tx, node_id))
        log.info("node role changed", extra=fields(node=node_id, role=role))

    def _reachable(self) -> set[str]:
        reachable = api.RaftMemberStatus.Reachability.REACHABLE
        all_nodes = self._store.view().nodes.find()
        return {node.id for node in all_nodes if node.manager_status.reachability == reachable}


def _is_relevant(event: Change[api.Node]) -> bool:
    """Filter out the events of workers that remain workers, which can number thousands."""
    versions = (event.object, event.old) if isinstance(event, Updated) else (event.object,)
    return any(node.role != _WORKER or _needs_role_change(node) for node in versions)


def _needs_role_change(node: api.Node) -> bool:
    return node.spec.desired_role != node.role


def _apply_desired_role(tx: WriteTx, node_id: str) -> str:
    """Apply the current desired role, which may have changed again, and return its name."""
    node = tx.nodes.copy(node_id)
    if _needs_role_change(node):
        nodes.set_role(node, node.spec.desired_role)
        tx.nodes.update(node)
    return enum_name(api.NodeRole, node.role).lower()
