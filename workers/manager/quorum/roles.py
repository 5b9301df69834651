"""Promotion and demotion: a node's role follows its spec.

A promoted node has the new role at once; its next certificate says so, and lets its manager join. A
demoted one leaves the quorum first, so that its vote is not missing. A leader that is demoted hands
over leadership, and its successor does the rest.
"""

import asyncio
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.enums import enum_name
from swarmd.clock import Clock, wait_event
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.store import Select, Store, Updated, Watcher, WriteTx
from swarmd.store.events import Change
from workers.manager.quorum.members import Membership, check_removable

log = get_logger(__name__)
_AGAIN_SECONDS: Final = 5.0
_WORKER: Final = api.NodeRole.WORKER


class RoleManager:
    """The leader's component; `membership` is None on a manager that has no others."""

    def __init__(
        self, store: Store, membership: Membership | None, own_id: str, clock: Clock
    ) -> None:
        self._store = store
        self._membership = membership
        self._own_id = own_id
        self._clock = clock
        self._look = asyncio.Event()
        self._said: dict[str, str] = {}

    async def run(self) -> None:
        """Follow the specs until cancelled; what cannot be done yet is tried again."""
        async with asyncio.TaskGroup() as group:
            group.create_task(self._store.follow(self._follow, Select(api.Node, where=_may_matter)))
            while True:
                self._look.clear()
                done = await self._reconcile()
                await wait_event(self._look, self._clock, None if done else _AGAIN_SECONDS)

    async def _follow(self, watcher: Watcher) -> None:
        self._look.set()
        async for _ in watcher:
            self._look.set()

    async def _reconcile(self) -> bool:
        """Whether every role is as its spec has it now."""
        wanting = [one.id for one in self._store.view().nodes.find() if _differs(one)]
        self._said = {name: said for name, said in self._said.items() if name in wanting}
        for node_id in wanting:
            try:
                await self._change(node_id)
            except SwarmError as error:
                self._say(node_id, str(error))
        return not wanting

    def _say(self, node_id: str, reason: str) -> None:
        """Log each reason once: the change is retried many times."""
        if self._said.get(node_id) != reason:
            self._said[node_id] = reason
            log.warning(
                "cannot change a node's role yet", extra=fields(node=node_id, reason=reason)
            )

    async def _change(self, node_id: str) -> None:
        """Raises FailedPreconditionError where that would leave no quorum; UnavailableError."""
        if self._membership is not None:
            members = await self._membership.members()
            node = self._store.view().nodes.get(node_id)  # as it is after the wait
            if node is None or not _differs(node):
                return
            if node.spec.desired_role == _WORKER and node_id in members:
                check_removable(members, node_id, self._reachable())
                if node_id == self._own_id:
                    self._store.lease.step_down()
                    return
                await self._membership.remove(members[node_id])
        elif node_id == self._own_id:
            return
        changed = await self._store.update(lambda tx: _follow_spec(tx, node_id))
        log.info("node role changed", extra=fields(node=node_id, role=changed))

    def _reachable(self) -> set[str]:
        up = api.RaftMemberStatus.Reachability.REACHABLE
        found = self._store.view().nodes.find()
        return {node.id for node in found if node.manager_status.reachability == up}


def _may_matter(event: Change[api.Node]) -> bool:
    """Not so for workers that stay workers: of these there may be thousands."""
    seen = (event.object, event.old) if isinstance(event, Updated) else (event.object,)
    return any(one.role != _WORKER or _differs(one) for one in seen)


def _differs(node: api.Node) -> bool:
    return node.spec.desired_role != node.role


def _follow_spec(tx: WriteTx, node_id: str) -> str:
    """The node's role afterwards, in a word: a user may have changed the spec meanwhile."""
    node = tx.nodes.copy(node_id)
    if _differs(node):
        nodes.set_role(node, node.spec.desired_role)
        tx.nodes.update(node)
    return enum_name(api.NodeRole, node.role).lower()
