"""Read the facts behind a service's state from the store."""

from collections.abc import Mapping

from swarmd import api
from swarmd.rules.replicas.slots import Facts
from swarmd.store import ReadTx, by


def facts_of(
    tx: ReadTx, service: api.Service, now: float, nodes: Mapping[str, api.Node] | None = None
) -> Facts:
    """Return everything that decides whether the replicas work. Services can share `nodes`.

    The history and the dependency wait depend on that answer, so `StateCache` adds them.
    """
    return Facts(
        service,
        tx.tasks.find(by.service(service.id)),
        {node.id: node for node in tx.nodes.find()} if nodes is None else nodes,
        now,
        breaker=tx.breakers.get(service.id),
        record=tx.records.get(service.id),
    )
