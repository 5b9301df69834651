"""Answer "what exists only on this server?" from the store.

`swarmd.rpc.holdings` adds the uploads, whose copies are not recorded in the store.
"""

from collections.abc import Iterator

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.protos.maintenance_pb2 import Holding
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.display.words import counted
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.replicas import traits
from swarmd.rules.runtime import replica_data
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.placement import affinity, data_records, data_targets, fit
from workers.manager.control import votes


def find(tx: ReadTx, node: api.Node) -> list[Holding]:
    """Return the node's holdings. Directories are in the order in which they have to move."""
    return [
        *_directories(tx, node),
        *_local_data(tx, node),
        *_bound_services(tx, node),
        *_vote(tx, node),
    ]


def _name(node: api.Node) -> str:
    return node.description.hostname or node.id


def _directories(tx: ReadTx, node: api.Node) -> Iterator[Holding]:
    graph = dependencies.dependents(tx.services.find())

    def order(record: ReplicaData) -> tuple[int, str]:
        """Put a database before the services that need it in order to start."""
        names = (item.spec.annotations.name for item in data_records.services_of(tx, record.id))
        return -sum(len(dependencies.reachable(graph, name)) for name in names), record.id

    records = sorted((r for r in tx.data.find() if _has_only_copy(tx, r, node.id)), key=order)
    targets = data_targets.choose(tx, node.id, records)
    for record in records:
        holding = Holding(
            kind=Holding.DATA_DIRECTORY,
            name=record.id,
            description=f"the data directory of {record.id}",
            recovery=f"run `swarmctl data move --empty {record.id} NODE`, and restore its backup",
        )
        if any(map(services.is_per_node, data_records.services_of(tx, record.id))):
            holding.recovery = ""
            holding.remedy = (
                "a global service has its own on each node: drain the node, and delete it with"
                f" `swarmctl data rm {record.id} {_name(node)}`"
            )
        elif target := tx.nodes.get(targets.get(record.id, "")):
            holding.target_id = target.id
            holding.remedy = f"move it with `swarmctl data move {record.id} {_name(target)}`"
        else:
            holding.remedy = _why_no_target(tx, record, node)
        holding.blocks = not holding.target_id
        yield holding


def _has_only_copy(tx: ReadTx, record: ReplicaData, node_id: str) -> bool:
    copy = next((copy for copy in record.copies if copy.node_id == node_id), None)
    if copy is None:  # The node has yet to report a new directory.
        return record.home.node_id == node_id and bool(data_records.users(tx, record.id, node_id))
    if copy.missing or data_records.is_stale(record, copy):
        return False
    has_other_home = record.home.node_id != node_id and tx.nodes.get(record.home.node_id)
    return not has_other_home or data_records.has_newer_copy(record)


def _why_no_target(tx: ReadTx, record: ReplicaData, source: api.Node) -> str:
    others = (node for node in tx.nodes.find() if node.id != source.id)
    if (best := max(others, key=nodes.can_take_tasks, default=None)) is None:
        return "there is no other node: add one with `swarmctl node add`"
    return f"no other node can take it; {data_targets.find_obstacle(tx, record, best)}"


def _local_data(tx: ReadTx, node: api.Node) -> Iterator[Holding]:
    """Yield the volumes and paths. Pins also cover the replicas that are stopped or removed."""
    in_use: set[str] = set()
    unused: dict[str, str] = {}
    pins = [pin for pin in tx.pins.find() if pin.node_id == node.id]
    for pin in sorted(pins, key=lambda pin: pin.replica):
        service = tx.services.get(pin.service_id)
        if service is not None and (holding := _of_pin(service, pin, node)):
            in_use.update(pin.local_data)
            yield holding
        else:
            unused |= dict.fromkeys(pin.local_data, pin.replica)
    for task in sorted(tx.tasks.find(by.node(node.id)), key=tasks.created, reverse=True):
        paths = [path for path in traits.local_data(task) if path not in in_use]
        may_have_run = api.TaskState.RUNNING <= task.status.state != api.TaskState.REJECTED
        if not (paths and task.service_id and may_have_run):
            continue
        name = replica_data.name_of(task) if task.slot else task.service_annotations.name
        if tasks.is_wanted(task) and not tasks.is_terminal(task) and not tasks.belongs_to_job(task):
            in_use.update(paths)
            yield _of_paths(name, paths, f"to continue without it, {_drain(node)}")
        else:
            unused |= dict.fromkeys(paths, name)
    for path in sorted(unused.keys() - in_use):
        yield Holding(
            kind=Holding.UNUSED_DATA,
            name=unused[path],
            description=f"the data that {unused[path]} has left in {path}",
            remedy="copy it if you need it",
        )


def _of_pin(service: api.Service, pin: Pin, node: api.Node) -> Holding | None:
    """Return the holding of a replica that still belongs on the node."""
    name, slot = service.spec.annotations.name, affinity.slot_of(pin)
    replica = f"{name}.{slot}"
    used = set(traits.local_data(traits.task_of(service.spec)))
    paths = list(pin.local_data) if used.intersection(pin.local_data) else []
    move = f"`swarmctl data move --no-copy {replica} NODE`"
    if options.of_service(service.spec).data_directory:
        remedy = "stop it, copy these files to another node, and move its directory there"
        return _of_paths(replica, paths, remedy) if paths else None
    if affinity.has_pins(service):
        remedy = f"stop it, copy its files to another node, and run {move}"
        holding = _of_paths(replica, paths, remedy)
        holding.recovery = f"restore its files on another node, and run {move}"
        if not paths:
            holding.kind, holding.description = Holding.PROGRAM, f"the pinned replica {replica}"
        return holding
    if not paths or slot > max(stopping.started(service.spec).replicated.replicas, 1):
        return None
    remedy = (
        f"run `swarmctl service update --pin {name}`, stop it, copy the files to another node, and"
        f" run {move}; or to continue without them, {_drain(node)} while it runs"
    )
    return _of_paths(replica, paths, remedy)


def _of_paths(replica: str, paths: list[str], remedy: str) -> Holding:
    return Holding(
        kind=Holding.LOCAL_DATA,
        name=replica,
        description=f"the data of {replica} in {', '.join(paths)}",
        remedy=remedy,
        blocks=True,
    )


def _drain(node: api.Node) -> str:
    return f"run `swarmctl node drain --wait {_name(node)}`"


def _bound_services(tx: ReadTx, node: api.Node) -> Iterator[Holding]:
    """Yield the services whose constraints no other node meets, and each supervisord stack once."""
    others = [other for other in tx.nodes.find() if other.id != node.id]
    stacks: set[str] = set()
    for service in sorted(tx.services.find(), key=lambda item: item.spec.annotations.name):
        spec, name = service.spec.task, service.spec.annotations.name
        if not spec.placement.constraints or not fit.satisfies(spec, node):
            continue
        if any(fit.satisfies(spec, other) for other in others):
            continue
        if rank := supervisor_programs.rank_of(service):
            stacks.add(rank.stack)
            continue
        holding = Holding(kind=Holding.PROGRAM, name=name, blocks=True)
        if labels.STARTED_BY in service.spec.annotations.labels:
            holding.description = f"the program {name}"
            holding.recovery = "repeat its `swarmd start` command on another server"
            holding.remedy = f"run `swarmd rm {name}`, and {holding.recovery}"
        else:
            listed = ", ".join(spec.placement.constraints)
            holding.description = f"the service {name}, which requires {listed}"
            holding.remedy = holding.recovery = "change its constraints, or label another node"
        yield holding
    for stack in sorted(stacks):
        recovery = "deploy its supervisord.conf on another server"
        yield Holding(
            kind=Holding.SUPERVISORD,
            name=stack,
            description=f"the supervisord stack {stack}",
            remedy=f"run `swarmd rm {stack}`, and {recovery}",
            recovery=recovery,
            blocks=True,
        )


def _vote(tx: ReadTx, node: api.Node) -> Iterator[Holding]:
    if not nodes.is_manager(node):
        return
    remaining = votes.without(tx, node.id)
    holding = Holding(kind=Holding.QUORUM, blocks=not remaining.is_quorum)
    if not remaining.total:
        holding.description = "the only copy of the cluster's state"
        holding.remedy = "first make another node a manager, with `swarmctl node add --manager`"
    else:
        holding.description = f"one of {counted(remaining.total + 1, 'vote')} in the quorum"
    if remaining.total and holding.blocks:
        holding.remedy = (
            f"only {remaining.reachable} of the {remaining.total} other managers can be reached, so"
            " there would be no quorum: first repair or retire those that are unreachable"
        )
    yield holding
