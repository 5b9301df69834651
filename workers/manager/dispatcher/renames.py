"""Record a node's former hostnames, so that its services still match it after a rename."""

import re
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.rules.scheduling import pairs
from swarmd.store import ReadTx, WriteTx, by

_NAME: Final = re.compile(r"[^,\s]+")
_RECENT_NAMES: Final = 8  # older ones are kept only while a constraint names them


def record(tx: WriteTx, node: api.Node, hostname: str) -> None:
    """Update a mutable node that reports this hostname, and take the name from other nodes."""
    old, new = node.description.hostname.lower(), hostname.lower()
    if old == new:
        return
    host = (node.id, pairs.partner_id(node))
    for other in tx.nodes.find():
        if new in nodes.former_hostnames(other) and other.id not in host:
            updated = tx.nodes.copy(other.id)
            _store(updated, [name for name in nodes.former_hostnames(other) if name != new])
            tx.nodes.update(updated)
    names = [name for name in nodes.former_hostnames(node) if name not in (old, new)]
    if _NAME.fullmatch(old) and all(other.id in host for other in tx.nodes.find(by.name(old))):
        names.append(old)
    used = [name for name in names[:-_RECENT_NAMES] if _is_in_use(tx, name)]
    _store(node, used + names[-_RECENT_NAMES:])


def _is_in_use(tx: ReadTx, name: str) -> bool:
    return any(
        expression.rpartition("=")[2].strip().lower() == name
        for service in tx.services.find()
        for expression in service.spec.task.placement.constraints
    )


def _store(node: api.Node, names: list[str]) -> None:
    if names:
        node.spec.annotations.labels[nodes.FORMER_HOSTNAMES] = ",".join(names)
    elif nodes.FORMER_HOSTNAMES in node.spec.annotations.labels:
        del node.spec.annotations.labels[nodes.FORMER_HOSTNAMES]
