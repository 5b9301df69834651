"""Adapt a restored backup so that this host is the cluster's only manager.

- Former managers are removed. Their certificates are revoked and their tasks are orphaned, so the
  orchestrators replace them.
- This host becomes a new node with the labels and availability of the manager that it was, or else
  of the former leader. If it still has that manager's state directory, it also keeps its pins
  and the services that are constrained to its ID.
- A host that replaces a single server gets the programs from `swarmd start`. Pins stay behind with
  their data, and a deployed supervisord.conf with its files and its unit.
- Nodes that were being promoted remain workers.
- All other nodes keep their certificates and tasks.
- Data may have been created or moved since the backup, so the nodes have to report it again.
- Jobs may have run since the backup, so `restored_runs` skips those runs.

The store version jumps far ahead. The cluster kept issuing versions after the backup was taken, and
clients must never see the same version for two different states.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple, TypeVar

from swarmd import api
from swarmd.api import nodes, tasks, times
from swarmd.api.nodes import manager_node
from swarmd.api.protos.data_pb2 import DataStamp, ReplicaData
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.node_loss_pb2 import Lease
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.api.task_labels import TaskLabel
from swarmd.errors import CorruptStateError
from swarmd.rules import defaults, labels
from swarmd.rules.replicas.sources import by_service
from swarmd.rules.runtime import data_stamps, replica_data
from swarmd.rules.settings import options
from swarmd.store import restored_runs
from swarmd.store.backend import Row, Snapshot
from swarmd.store.rows import decode_row, is_known

VERSION_GAP: Final = 1_000_000_000
ORPHANED_MESSAGE: Final = (
    "Task belonged to a manager that was lost; the cluster was restored from a backup"
)
_T = TypeVar("_T")


class Host(NamedTuple):
    """What identifies this host as one of the former managers."""

    node_id: str = ""
    hostname: str = ""


NEW_HOST: Final = Host()


class Takeover(NamedTuple):
    """The adapted store and the changes to its nodes."""

    store: Snapshot
    cluster: api.Cluster
    node: api.Node
    """The new node for this host."""
    removed: list[api.Node]
    demoted: list[api.Node]
    """Nodes whose promotion was cancelled."""
    waiting: dict[str, str]
    """The replicas that are pinned to a removed manager, with its hostname."""
    skipped: list[str]
    """The names of the scheduled services that skip a run."""


def take_over(
    snapshot: Snapshot, node_id: str, now: float, location: str, host: Host = NEW_HOST
) -> Takeover:
    """Make `node_id` the only manager. Raises CorruptStateError, naming `location`."""
    known = filter(is_known, snapshot.rows)
    objects = {(row.kind, row.id): decode_row(row, location) for row in known}
    cluster = _find_cluster(objects, location)
    nodes = [obj for obj in objects.values() if isinstance(obj, api.Node)]
    removed = [node for node in nodes if _is_manager(node)]
    version = max([snapshot.version, *(row.version for row in snapshot.rows)]) + VERSION_GAP
    tx = _Transaction(objects, version, now)
    former = _find_former(removed, host)
    local_node = tx.put("node", _make_local_node(former, node_id))
    skipped = _skip_runs(tx, now)
    if former is not None:
        _keep_results(tx, former.id, node_id, is_same_host=former.id == host.node_id)
        if former.id == host.node_id:
            _keep_pins(tx, former.id, node_id)
            _keep_services(tx, {service.id for service in tx.find(api.Service)}, former.id, node_id)
        elif len(nodes) == 1:
            _keep_services(tx, _started_programs(tx), former.id, node_id)
    demoted = [
        tx.put("node", _cancel_promotion(node)) for node in nodes if _is_being_promoted(node)
    ]
    _remove_nodes(tx, cluster, removed)
    _distrust_data(tx, version, node_id)
    rows = [row for row in snapshot.rows if (row.kind, row.id) not in tx.rows]
    rows += [row for row in tx.rows.values() if row.data is not None]
    cluster = objects["cluster", cluster.id]
    waiting = _find_waiting(objects, removed)
    store = Snapshot(version, rows)
    return Takeover(store, cluster, local_node, removed, demoted, waiting, skipped)


class _Transaction:
    """A set of changes to the restored objects, all with the same version."""

    def __init__(self, objects: dict[tuple[str, str], Any], version: int, now: float) -> None:
        self.objects = objects
        self.rows: dict[tuple[str, str], Row] = {}
        self._version = version
        self._now = times.timestamp(now)

    def find(self, kind: type[_T]) -> list[_T]:
        return [obj for obj in self.objects.values() if isinstance(obj, kind)]

    def put(self, kind: str, obj: Any) -> Any:
        if (kind, obj.id) not in self.objects:
            obj.meta.created_at.CopyFrom(self._now)
        obj.meta.updated_at.CopyFrom(self._now)
        obj.meta.version.index = self._version
        self.objects[kind, obj.id] = obj
        self.rows[kind, obj.id] = Row(kind, obj.id, self._version, obj.SerializeToString())
        return obj

    def delete(self, kind: str, object_id: str) -> None:
        del self.objects[kind, object_id]
        self.rows[kind, object_id] = Row(kind, object_id, self._version, None)

    def orphan(self, task: api.Task) -> None:
        updated = api.Task()
        updated.CopyFrom(task)
        state = api.TaskState.ORPHANED
        updated.status.CopyFrom(
            api.TaskStatus(timestamp=self._now, state=state, message=ORPHANED_MESSAGE)
        )
        self.put("task", updated)


def _remove_nodes(tx: _Transaction, cluster: api.Cluster, nodes: list[api.Node]) -> None:
    """Remove the nodes and blacklist them permanently.

    A former manager has the root CA key, so it could issue itself a new certificate.
    """
    updated = api.Cluster()
    updated.CopyFrom(cluster)
    removed_ids = {node.id for node in nodes}
    for node_id in sorted(removed_ids):
        updated.blacklisted_certificates[node_id].Clear()
        tx.delete("node", node_id)
    tx.put("cluster", updated)
    for task in tx.find(api.Task):
        if task.node_id in removed_ids and task.status.state < api.TaskState.COMPLETE:
            tx.orphan(task)
    # A scheduled backup always contains its own lease, which would delay the job's next run.
    for lease in tx.find(Lease):
        if lease.node_id in removed_ids:
            tx.delete("lease", lease.id)


def _skip_runs(tx: _Transaction, now: float) -> list[str]:
    grouped, names = by_service(tx.find(api.Task)), []
    for service in tx.find(api.Service):
        for kind, obj in restored_runs.skip(service, grouped[service.id], now):
            tx.put(kind, obj)
            if obj is service:
                names.append(service.spec.annotations.name)
    for operation in tx.find(Deployment):  # A restart of a scheduled job waits for its active run.
        if operation.action == operation.RESTART and operation.state == operation.RUNNING:
            tx.delete("deployment", operation.id)
    return sorted(names)


def _keep_results(tx: _Transaction, old_id: str, new_id: str, *, is_same_host: bool) -> None:
    for task in tx.find(api.Task):
        service = tx.objects.get(("service", task.service_id))
        is_result = task.node_id == old_id and tasks.is_terminal(task)
        if is_result and service and restored_runs.is_inherited(service, is_same_host=is_same_host):
            task.node_id = new_id
            tx.put("task", task)


def _keep_pins(tx: _Transaction, old_id: str, new_id: str) -> None:
    for obj in list(tx.objects.values()):
        if isinstance(obj, Pin) and obj.node_id == old_id:
            obj.node_id = new_id
            tx.put("pin", obj)
        elif isinstance(obj, ReplicaData) and obj.home.node_id == old_id:
            obj.home.node_id = new_id  # The replica waits until the node reports the data.
            tx.put("data", obj)


def _started_programs(tx: _Transaction) -> set[str]:
    services = tx.find(api.Service)
    return {item.id for item in services if labels.STARTED_BY in item.spec.annotations.labels}


def _keep_services(tx: _Transaction, service_ids: set[str], old_id: str, new_id: str) -> None:
    """Constrain these services to the new node, also in the revisions that a rollback restores."""
    for (kind, _), obj in list(tx.objects.items()):
        if isinstance(obj, api.Service):
            service_id, specs = obj.id, [obj.spec.task, obj.previous_spec.task]
        elif isinstance(obj, api.Task):
            service_id, specs = obj.service_id, [obj.spec]
        elif isinstance(obj, Revision):
            service_id, specs = obj.service_id, [obj.spec.task]
        else:
            continue
        if service_id in service_ids and _retarget(specs, old_id, new_id):
            tx.put(kind, obj)


def _retarget(specs: Iterable[api.TaskSpec], old_id: str, new_id: str) -> bool:
    """Replace a node's ID in the constraints, and return whether any has changed."""
    affected = [spec.placement for spec in specs if old_id in tasks.node_constraint(spec)]
    for placement in affected:
        placement.constraints[:] = [text.replace(old_id, new_id) for text in placement.constraints]
    return bool(affected)


def _distrust_data(tx: _Transaction, version: int, local_id: str) -> None:
    """Keep the cluster from repeating a first start or a step of a move."""
    for obj in list(tx.objects.values()):
        if isinstance(obj, api.Node):
            if obj.id == local_id or not nodes.is_foreign(obj):
                obj.unreported_since = version
                tx.put("node", obj)
        elif isinstance(obj, ReplicaData):
            obj.home.tentative = False
            obj.ClearField("activation")
            if obj.move.state in replica_data.ACTIVE:
                obj.move.state, obj.move.error = obj.move.FAILED, "the cluster was restored"
            tx.put("data", obj)
        elif isinstance(obj, api.Task) and _may_create_data(obj):
            TaskLabel.DATA_STAMP.write(obj, data_stamps.encode(DataStamp()))
            tx.put("task", obj)


def _may_create_data(task: api.Task) -> bool:
    is_first = replica_data.has_directory(task) and not TaskLabel.DATA_STAMP.is_set(task)
    return is_first and tasks.is_assigned(task)


def _find_waiting(
    objects: Mapping[tuple[str, str], Any], removed: list[api.Node]
) -> dict[str, str]:
    hostnames = {node.id: node.description.hostname or node.id for node in removed}
    waiting = {}
    for pin in objects.values():
        if isinstance(pin, Pin) and pin.node_id in hostnames:
            service = objects.get(("service", pin.service_id))
            if service is not None and options.of_service(service.spec).pin:
                slot = pin.id.rpartition("-")[2]
                waiting[f"{service.spec.annotations.name}.{slot}"] = hostnames[pin.node_id]
    for service in objects.values():
        if isinstance(service, api.Service):
            record = objects.get(("data", f"{options.of_service(service.spec).data_name}.1"))
            if record is not None and record.home.node_id in hostnames:
                waiting[record.id] = hostnames[record.home.node_id]
    return waiting


def _find_cluster(objects: Mapping[tuple[str, str], Any], location: str) -> api.Cluster:
    for obj in objects.values():
        if isinstance(obj, api.Cluster) and obj.spec.annotations.name == defaults.CLUSTER_NAME:
            return obj
    raise CorruptStateError(f"{location} contains no cluster")


def _is_manager(node: api.Node) -> bool:
    return node.role == api.NodeRole.MANAGER


def _is_being_promoted(node: api.Node) -> bool:
    return not _is_manager(node) and node.spec.desired_role == api.NodeRole.MANAGER


def _find_former(managers: list[api.Node], host: Host) -> api.Node | None:
    def likeness(manager: api.Node) -> tuple[bool, ...]:
        has_name = bool(host.hostname) and manager.description.hostname == host.hostname
        return manager.id == host.node_id, has_name, manager.manager_status.leader

    return max(managers, key=likeness, default=None)


def _make_local_node(former: api.Node | None, node_id: str) -> api.Node:
    node = manager_node(node_id)
    if former is not None:
        node.spec.annotations.CopyFrom(former.spec.annotations)
        node.spec.availability = former.spec.availability
    return node


def _cancel_promotion(node: api.Node) -> api.Node:
    updated = api.Node()
    updated.CopyFrom(node)
    updated.spec.desired_role = api.NodeRole.WORKER
    return updated
