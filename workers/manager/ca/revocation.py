"""What a node is now counts, whatever its certificate says: on every manager, leading or not."""

from typing import Protocol

from swarmd import api
from swarmd.rpc.authorize import NodeStatus
from swarmd.store import Committed, Deleted, Select, Store, Updated, Watcher, get_cluster
from swarmd.store.events import Change


def current_role(store: Store, node_id: str) -> NodeStatus:
    """The node's standing in this manager's copy of the store; a removed node stays removed."""
    view = store.view()
    cluster = get_cluster(view)
    if cluster is not None and node_id in cluster.blacklisted_certificates:
        return NodeStatus.REMOVED
    node = view.nodes.get(node_id)
    if node is None:
        return NodeStatus.UNKNOWN
    return NodeStatus.MANAGER if node.role == api.NodeRole.MANAGER else NodeStatus.WORKER


class OpenCalls(Protocol):
    """What nodes have open here."""

    def check(self, node_id: str) -> None:
        """End what that node may not have open any more."""

    def check_all(self) -> None:
        """Check every node."""


class Revocation:
    """Removed and demoted nodes lose what they have open."""

    def __init__(self, store: Store, open_calls: OpenCalls) -> None:
        self._store = store
        self._open_calls = open_calls

    async def run(self) -> None:
        """Watch until cancelled."""
        await self._store.follow(self._follow, Select(api.Node, where=_loses))

    async def _follow(self, watcher: Watcher) -> None:
        self._open_calls.check_all()
        async for events in watcher:
            for event in events:
                if not isinstance(event, Committed):
                    self._open_calls.check(event.object.id)


def _loses(event: Change[api.Node]) -> bool:
    """Whether the node lost rights: it was removed, or has another role."""
    if isinstance(event, Updated):
        return bool(event.old.role != event.object.role)
    return isinstance(event, Deleted)
