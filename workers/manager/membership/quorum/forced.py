"""Demotion of the other managers after --force-new-cluster."""

from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.common.logs import fields, get_logger
from swarmd.state.quorum_file import FORCED
from swarmd.store import Store, WriteTx, by
from workers.manager.membership.quorum.addresses import AddressBook

log = get_logger(__name__)
_MANAGER: Final = api.NodeRole.MANAGER


class ForcedClusterCleanup:
    """A leader component that exits immediately unless a new cluster was forced.

    A demoted manager that returns learns of this from its membership check and becomes a worker. It
    can then be promoted again.
    """

    def __init__(self, store: Store, book: AddressBook, own_id: str) -> None:
        self._store = store
        self._book = book
        self._own_id = own_id

    async def run(self) -> None:
        await self._book.reload()
        if self._book.file is None or self._book.file.start != FORCED:
            return
        names = await self._store.update(self._demote_others)
        log.warning(
            "this is now the only manager: the others were demoted to workers. Promote them when"
            " they return, or remove them",
            extra=fields(others=", ".join(names)),
        )
        await self._book.mark_started()

    def _demote_others(self, tx: WriteTx) -> list[str]:
        """Demote the other managers and return their names. Cancel any demotion of this one."""
        own_node = tx.nodes.copy(self._own_id)
        if own_node.role != _MANAGER or own_node.spec.desired_role != _MANAGER:
            own_node.role = own_node.spec.desired_role = _MANAGER
            tx.nodes.update(own_node)
        others = [node.id for node in tx.nodes.find(by.role(_MANAGER)) if node.id != self._own_id]
        names = []
        for node_id in others:
            node = tx.nodes.copy(node_id)
            node.spec.desired_role = api.NodeRole.WORKER
            nodes.set_role(node, api.NodeRole.WORKER)
            tx.nodes.update(node)
            names.append(node.description.hostname or node_id)
        return names
