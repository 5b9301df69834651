"""Revocation of access for removed and demoted nodes, and for users who lose a role.

A node's role in the store overrides the role in its certificate. Every manager enforces this,
whether or not it is the leader.
"""

from typing import Protocol

from swarmd import api
from swarmd.api.protos.access_pb2 import Grant
from swarmd.rpc.authorize import NodeStatus
from swarmd.store import Committed, Deleted, Select, Store, Updated, Watcher, get_cluster
from swarmd.store.events import Change


def current_role(store: Store, node_id: str) -> NodeStatus:
    """Return the node's role in the local copy of the store. Removal takes precedence."""
    view = store.view()
    cluster = get_cluster(view)
    if cluster is not None and node_id in cluster.blacklisted_certificates:
        return NodeStatus.REMOVED
    node = view.nodes.get(node_id)
    if node is None:
        return NodeStatus.UNKNOWN
    return NodeStatus.MANAGER if node.role == api.NodeRole.MANAGER else NodeStatus.WORKER


class OpenCalls(Protocol):
    """The calls that nodes have in progress on this manager."""

    def check(self, node_id: str) -> None:
        """Cancel the calls that the node is no longer authorized to make."""

    def check_all(self) -> None:
        """Check every node and user."""


class Revocation:
    """A component that cancels the calls that are no longer authorized."""

    def __init__(self, store: Store, open_calls: OpenCalls) -> None:
        self._store = store
        self._open_calls = open_calls

    async def run(self) -> None:
        """Watch until cancelled."""
        nodes = Select(api.Node, where=_may_lose_access)
        await self._store.follow(self._follow, nodes, Select(Grant, {Deleted}))

    async def _follow(self, watcher: Watcher) -> None:
        self._open_calls.check_all()
        async for events in watcher:
            for event in events:
                if isinstance(event, Committed):
                    continue
                if isinstance(event.object, Grant):
                    self._open_calls.check_all()
                else:
                    self._open_calls.check(event.object.id)


def _may_lose_access(event: Change[api.Node]) -> bool:
    """Return whether the node was removed or changed its role."""
    if isinstance(event, Updated):
        return bool(event.old.role != event.object.role)
    return isinstance(event, Deleted)
