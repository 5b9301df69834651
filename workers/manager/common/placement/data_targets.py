"""The nodes to which a data directory can move."""

from collections.abc import Iterable, Sequence
from functools import partial

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, by
from workers.manager.common.placement import affinity, data_records, fit


def why_unfit(owners: Sequence[api.Service], node: api.Node) -> str:
    """Return why the node cannot take the data of these services, with the fix, or ""."""
    name = node.description.hostname or node.id
    if not nodes.can_take_tasks(node):
        return f"{name} cannot run tasks ({nodes.why_unavailable(node)}): choose an available node"
    for spec in (service.spec for service in owners):
        if not fit.satisfies(spec.task, node):
            return (
                f"{name} does not meet the constraints or platform of {spec.annotations.name}:"
                " label the node, or remove the constraint first; the replica stays with its data"
            )
    return why_unsupported(node) if all(map(data_records.has_directories, owners)) else ""


def why_unsupported(node: api.Node) -> str:
    """Return an error message if the node has no data directories, or ""."""
    if not nodes.is_foreign(node):
        return ""
    name = node.description.hostname or node.id
    return f"{name} has no data directories, because it does not run swarmd: choose another node"


def find_obstacle(tx: ReadTx, record: ReplicaData, node: api.Node) -> str:
    """Return why the directory cannot be copied to the node, with the fix, or ""."""
    owners, name = data_records.services_of(tx, record.id), node.description.hostname or node.id
    if reason := why_unfit(owners, node):
        return reason
    if any(copy.node_id == node.id and not copy.missing for copy in record.copies):
        return f"{name} has an older copy: delete it with `swarmctl data rm {record.id} {name}`"
    return ""


def choose(tx: ReadTx, source_id: str, records: Iterable[ReplicaData]) -> dict[str, str]:
    """Choose another node for each directory that has one, by the directory's name.

    The directories of a stack stay together, because its services may share localhost. Those of
    one service stay apart.
    """
    others = [node for node in tx.nodes.find() if node.id != source_id]
    homes = {record.id: record.home.node_id for record in tx.data.find()}
    fitting = {
        record.id: {node.id for node in others if not find_obstacle(tx, record, node)}
        for record in records
    }
    chosen = {}
    for record in filter(None, map(tx.data.get, fitting)):
        if record.move.state in replica_data.BEFORE_SWITCH:
            chosen[record.id] = record.move.target.node_id
        elif candidates := [node for node in others if node.id in fitting[record.id]]:
            rank = partial(_rank, tx, record, homes | chosen, fitting)
            chosen[record.id] = min(candidates, key=rank).id
    return chosen


def _rank(
    tx: ReadTx,
    record: ReplicaData,
    homes: dict[str, str],
    fitting: dict[str, set[str]],
    node: api.Node,
) -> tuple[bool, bool, bool, bool, bool, int, str]:
    """Return a key by which the best target sorts first."""
    service, stack = replica_data.split(record.id)[0], data_records.stack_of(record)
    related = [other.id for other in tx.data.find() if data_records.stack_of(other) == stack]
    present = [name for name in related if homes[name] == node.id]
    owners = data_records.services_of(tx, record.id)
    return (
        any(node.id in affinity.rejecting_nodes(tx, owner) for owner in owners),
        any(replica_data.split(name)[0] == service for name in present),
        not present,
        any(node.id not in fitting[name] for name in related if name in fitting),
        not nodes.is_manager(node),  # a cluster that shrinks keeps a manager
        sum(map(tasks.is_running, tx.tasks.find(by.node(node.id)))),
        node.description.hostname,
    )
