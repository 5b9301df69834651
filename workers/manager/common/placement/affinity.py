"""Rules that keep a replica on the node that has its files.

A host process prefers the node it last ran on, and skips nodes that lack its executable, directory
or user. Both facts are passed from task to task in labels. A replica of a service with `swarmd.pin`
requires its node; that is stored as a Pin, which outlives the tasks. An imported or transferred
replica prefers its host, and requires it if it has data there or the host awaits its engine. A
container prefers its node only if it has `local_data`. Such a replica also has a Pin, which does
not bind it, so that it finds the node again after it was stopped, scaled away or removed.
"""

from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks
from swarmd.api.conditions import Rejection, TaskCondition
from swarmd.api.protos.pins_pb2 import Pin
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels, volumes
from swarmd.rules.networking.private_networks import shares_host_network
from swarmd.rules.replicas import traits
from swarmd.rules.runtime import anonymous_volumes, replica_data
from swarmd.rules.scheduling import node_problems, pairs
from swarmd.rules.scheduling.engines import engine_of
from swarmd.rules.settings import options, spec_defaults
from swarmd.store import ReadTx, by
from workers.manager.common.placement import (
    data_homes,
    data_records,
    exclusive,
    fit,
    hosts,
    local_data,
    loss_policy,
)

MAX_SKIPPED_NODES: Final = 16
"""The number of nodes that are skipped in a row before the restart policy applies."""
_MAX_ERROR_CHARS: Final = 500


@dataclass(frozen=True, slots=True)
class Affinity:
    """The node that a task prefers or requires, and the nodes that it avoids."""

    node_id: str = ""
    pinned: bool = False
    skipped: frozenset[str] = frozenset()
    obstacle: str = ""
    """Why the task cannot be assigned to any node yet."""
    cause: str = ""
    """Why the task requires its node, unless that is its own pin or data."""


NONE: Final = Affinity()


def has_pins(service: api.Service | None) -> bool:
    """Return whether the service has numbered replicas and the `swarmd.pin` option."""
    if service is None or services.is_per_node(service):
        return False
    return options.of_service(service.spec).pin


def remembers_nodes(service: api.Service | None) -> bool:
    """Return whether Pins are stored for the service: it is pinned, or has or had local data."""
    if service is None:
        return False
    specs = (service.spec, service.previous_spec)
    return has_pins(service) or any(map(local_data.is_used_by, specs))


def recall(tx: ReadTx, task: api.Task) -> None:
    """Label a new task with the node of its local data, unless it has inherited a node."""
    if TaskLabel.PREVIOUS_NODE.is_set(task) or not (names := set(traits.local_data(task))):
        return
    if (pin := tx.pins.get(pin_id(task))) is not None:
        TaskLabel.PREVIOUS_NODE.write(task, pin.node_id)
    elif not options.of_task(task).data_directory:
        for pin in former_pins(tx, task):
            node = tx.nodes.get(pin.node_id)
            # The label binds a pinned replica. For another, it also reveals data that stays behind.
            is_safe = not options.of_task(task).pin or (node and local_data.may_return(task, node))
            if is_safe and names.intersection(pin.local_data):
                TaskLabel.PREVIOUS_NODE.write(task, pin.node_id)
        if not TaskLabel.PREVIOUS_NODE.is_set(task) and (node_id := _volume_node(tx, task)):
            TaskLabel.PREVIOUS_NODE.write(task, node_id)


def _volume_node(tx: ReadTx, task: api.Task) -> str:
    """Return the one node that has the task's volumes or bind mounts, if it can go there.

    Of a removed service, only the same replica counts, because each may have had its own data.
    The engines' reports count only for volumes that no service has used yet.
    """
    names, pins = volume_names(task.spec), volume_pins(tx, task)
    node_ids = {
        pin.node_id
        for pin in pins
        if tx.services.get(pin.service_id) is not None or slot_of(pin) == task.slot
    }
    if names and not (pins or tx.pins.has(by.service(task.service_id))):
        node_ids = {n.id for n in tx.nodes.find() if not names.isdisjoint(n.description.volumes)}
    if not node_ids and task.slot == 1:
        node_ids = {task.service_annotations.labels.get(labels.FILES_NODE, "")}
    node = tx.nodes.get(node_ids.pop()) if len(node_ids) == 1 else None
    return node.id if node is not None and local_data.may_return(task, node) else ""


def volume_pins(tx: ReadTx, task: api.Task) -> list[Pin]:
    """Return the Pins of the other services that have, or had, one of the task's named volumes."""
    names = volume_names(task.spec)
    pins = tx.pins.find() if names else ()
    return [
        pin
        for pin in pins
        if pin.service_id != task.service_id and not names.isdisjoint(pin.local_data)
    ]


def volume_names(spec: api.TaskSpec) -> set[str]:
    """Return the local volumes that others can share. A template gives each replica its own."""
    mounts = (mount for mount in spec.container.mounts if mount.type == api.Mount.VOLUME)
    named = {mount.source for mount in mounts if "{{" not in mount.source}
    return named and named.intersection(volumes.local_data(spec))


def former_pins(tx: ReadTx, task: api.Task) -> list[Pin]:
    """Return the Pins that removed services have left for a replica with the task's name."""
    pins = tx.pins.find(by.name(replica_data.name_of(task)))
    return [pin for pin in pins if pin.id != pin_id(task)]


def pin_id(task: api.Task) -> str:
    """Return the ID of the Pin for the task's replica."""
    return f"{task.service_id}-{task.slot}"


def new_pin(service_id: str, slot: int, node_id: str) -> Pin:
    return Pin(id=f"{service_id}-{slot}", service_id=service_id, node_id=node_id)


def pin_of(tx: ReadTx, replica: str) -> Pin | None:
    """Return the Pin of the replica with a name of the form SERVICE.SLOT."""
    service = data_records.find_service(tx, replica)
    return tx.pins.get(f"{service.id}-{replica_data.split(replica)[1]}") if service else None


def slot_of(pin: Pin) -> int:
    return int(pin.id.rpartition("-")[2])


def resolve(tx: ReadTx, task: api.Task) -> Affinity:
    """Return the task's affinity under the current spec of its service."""
    previous = TaskLabel.PREVIOUS_NODE.read(task)
    node_id, obstacle = _required_node(tx, task)
    if node_id or obstacle:
        return Affinity(hosts.node_for(tx, node_id, task), pinned=True, obstacle=obstacle)
    if unfit := _unfit_for_sharers(tx, task):
        skipped = unfit | TaskLabel.SKIPPED_NODES.read(task)
        return Affinity("" if previous in skipped else previous, skipped=skipped)
    if host := TaskLabel.HOST.read(task):
        node = tx.nodes.get(hosts.node_for(tx, host, task))
        if node is not None and not nodes.is_drained(node) and fit.satisfies(task.spec, node):
            waits = pairs.awaits_engine(node, task) or bool(traits.local_data(task))
            return Affinity(node.id, pinned=waits)
    skipped = TaskLabel.SKIPPED_NODES.read(task)
    if skipped and _absent_node(tx, task) and not _has_other_node(tx, task.spec, skipped):
        cause = f"every other node has rejected it: {TaskLabel.REJECTION.read(task)}"
        return Affinity(previous, pinned=True, cause=cause.removesuffix(": "))
    if previous and traits.local_data(task):  # even if the node is degraded
        return Affinity(hosts.node_for(tx, previous, task), skipped=skipped)
    preferred = previous or first_node(tx, task)
    leaves = preferred in skipped or _has_healthier_node(tx, task, preferred, skipped)
    return Affinity("" if leaves else preferred, skipped=skipped)


def first_node(tx: ReadTx, task: api.Task) -> str:
    """Return the single server for which a process was set up, and whose localhost it may use."""
    node_id = spec_defaults.read_kept(task.service_annotations).get(spec_defaults.FIRST_NODE, "")
    node, placement = tx.nodes.get(node_id), task.spec.placement
    if node is None or placement.preferences or placement.max_replicas:
        return ""
    return node_id if nodes.can_take_tasks(node) and shares_host_network(task) else ""


def _absent_node(tx: ReadTx, task: api.Task) -> api.Node | None:
    """Return the replica's previous node, if it could run the task but accepts none now."""
    node = tx.nodes.get(TaskLabel.PREVIOUS_NODE.read(task))
    if node is None or nodes.can_take_tasks(node) or not fit.satisfies(task.spec, node):
        return None
    return None if node.id in TaskLabel.SKIPPED_NODES.read(task) else node


def rejecting_nodes(tx: ReadTx, service: api.Service) -> dict[str, str]:
    """Return the error of each node that has rejected the spec, and has not started it since."""
    found: dict[str, str] = {}
    for task in sorted(tx.tasks.find(by.service(service.id)), key=tasks.created):
        if task.spec == service.spec.task:
            found |= dict.fromkeys(
                TaskLabel.SKIPPED_NODES.read(task), TaskLabel.REJECTION.read(task)
            )
            if task.status.state == api.TaskState.REJECTED:
                found[task.node_id] = task.status.err
            elif tasks.has_started(task):
                found.pop(task.node_id, None)
    return found


def _unfit_for_sharers(tx: ReadTx, task: api.Task) -> frozenset[str]:
    """Return the nodes that another service with the same new data could not run on."""
    replica = replica_data.used_by(task)
    sharers = data_records.services_of(tx, replica) if replica else ()
    specs = [service.spec.task for service in sharers if service.id != task.service_id]
    members = tx.nodes.find() if specs else ()
    return frozenset(n.id for n in members if not all(fit.satisfies(spec, n) for spec in specs))


def _required_node(tx: ReadTx, task: api.Task) -> tuple[str, str]:
    """Return the node that a pin or a data directory requires, and why the task must wait."""
    node_id, values = "", options.of_task(task)
    if values.data_from:
        return _node_of_replica(tx, data_records.resolve(tx, values.data_from))
    if has_pins(tx.services.get(task.service_id)) and not values.data_name:
        pin = tx.pins.get(pin_id(task))
        # The label covers the time until the pin is stored.
        node_id = TaskLabel.PREVIOUS_NODE.read(task) if pin is None else pin.node_id
    if values.data_directory and not services.is_per_node(tx.services.get(task.service_id)):
        node_id, obstacle = data_homes.locate(tx, replica_data.used_by(task), node_id)
        return node_id, obstacle or data_homes.removed_user(tx, task, node_id)
    return node_id, ""


def _node_of_replica(tx: ReadTx, replica: str) -> tuple[str, str]:
    owners = [options.of_service(item.spec) for item in data_records.services_of(tx, replica)]
    node_id = obstacle = ""
    if not any(values.data_name for values in owners):
        running = filter(tasks.is_running, data_records.own_tasks(tx, replica))
        node_id = (pin_of(tx, replica) or next(running, Pin())).node_id
    if data_homes.is_directory(tx, replica):
        has_started = bool(node_id)
        node_id, obstacle = data_homes.locate(tx, replica, node_id)
        is_new = not has_started and (record := tx.data.get(replica)) and record.home.tentative
        if is_new and not any(values.depends_on for values in owners):
            node_id = ""  # The job goes first only if the replica may be waiting for it.
    if not (node_id or obstacle):
        obstacle = TaskCondition.PINNED.text(f"the node of {replica}, which has not started")
    return node_id, obstacle


def _has_healthier_node(tx: ReadTx, task: api.Task, node_id: str, skipped: frozenset[str]) -> bool:
    """Return whether the node is degraded, and another one that could run the task is not."""

    def is_impaired(node: api.Node) -> bool:
        return engine_of(task) in node_problems.impaired_engines(node_problems.of(node))

    if (node := tx.nodes.get(node_id)) is None or not is_impaired(node):
        return False
    impaired = {other.id for other in tx.nodes.find() if is_impaired(other)}
    return _has_other_node(tx, task.spec, skipped | impaired)


def inherit(task: api.Task, previous: api.Task) -> None:
    """Label a new task with the affinity that follows from the previous task of its replica."""
    has_arrived = tasks.is_running(previous) or tasks.was_interrupted(previous)
    if not has_arrived and TaskLabel.HOST.is_set(previous) and traits.local_data(task):
        TaskLabel.HOST.copy(previous, task)
    keeps_data = set(traits.local_data(task)).intersection(traits.local_data(previous))
    stays = keeps_data or tasks.was_skipped(previous) or tasks.exited_before_boot(previous)
    stays = stays or anonymous_volumes.are_kept(task)
    if task.node_id or not (stays or tasks.is_host_process(task) or options.of_task(task).pin):
        return
    if node_id := last_node(previous):
        TaskLabel.PREVIOUS_NODE.write(task, node_id)
    if task.spec == previous.spec and not TaskLabel.MOVE.is_set(previous):
        TaskLabel.LEFT_DATA.copy(previous, task)
    if tasks.was_skipped(previous) and task.spec == previous.spec:
        skipped = TaskLabel.SKIPPED_NODES.read(previous) | {previous.node_id}
        TaskLabel.SKIPPED_NODES.write(task, skipped)
        TaskLabel.REJECTION.write(task, previous.status.err[:_MAX_ERROR_CHARS])


def last_node(task: api.Task) -> str:
    """Return the node on which the replica last ran or may be running, or "" if there is none."""
    if tasks.has_started(task) or task.status.container.container_id:
        return task.node_id
    assigned = "" if task.status.state == api.TaskState.REJECTED else task.node_id
    return TaskLabel.PREVIOUS_NODE.read(task) or assigned


def can_skip_node(tx: ReadTx, task: api.Task) -> bool:
    """Return whether the task's node lacks a prerequisite and another node is left to try."""
    if not tasks.lacks_prerequisite(task) or tasks.is_failure_hook(task):
        return False
    affinity = resolve(tx, task)
    if affinity.pinned or services.is_per_node(tx.services.get(task.service_id)):
        return False
    # A node in maintenance is worth waiting for. After a loss, the others are tried again.
    absent = _absent_node(tx, task)
    is_planned = nodes.is_paused(absent) or nodes.is_in_maintenance(absent)
    may_return = absent is not None and is_planned and absent.id != task.node_id
    is_full = TaskCondition.DISK_FULL.holds(task.status)
    may_return = may_return and not is_full
    if local_data.node_id(tx, task) and not may_return:
        return False
    if is_full and not tasks.is_host_process(task) and traits.local_data(task):
        return False  # its volumes would stay behind
    if task.node_id in affinity.skipped or len(affinity.skipped) >= MAX_SKIPPED_NODES:
        return False
    return may_return or _has_other_node(tx, task.spec, affinity.skipped | {task.node_id})


def wait_message(tx: ReadTx, task: api.Task, *, delay_passed: bool = False) -> str:
    """Return why a task whose node is down may not be replaced yet, or "" for any other task.

    Such a task may still be running, and it continues when the node returns.
    """
    node, service = tx.nodes.get(task.node_id), tx.services.get(task.service_id)
    if node is None or service is None or not nodes.is_down(node):
        return ""
    if nodes.is_drained(node) and not exclusive.may_be_running(tx, task):
        return ""
    if not (tasks.is_wanted_job(task) and tasks.is_assigned(task)):
        return ""
    if not services.is_job(service):
        if not fit.satisfies(service.spec.task, node):
            return ""
        if _is_tied_to(tx, service, task, node):
            return pin_message(tx, task, node.id)
    reason = loss_policy.reason_to_keep(tx, service, task, delay_passed=delay_passed)
    return reason and TaskCondition.KEPT.text(
        f"{node.description.hostname or node.id} (down){reason}"
    )


def _is_tied_to(tx: ReadTx, service: api.Service, task: api.Task, node: api.Node) -> bool:
    """Return whether no other node may run the task's replica."""
    if has_pins(service):
        return True
    if services.is_global(service):
        return tasks.is_running(task)
    spec = service.spec.task
    constrained = tasks.is_host_process(task) and bool(tasks.node_constraint(spec))
    # A reinstalled host joins as a new node with the same hostname.
    return constrained and not _has_other_node(tx, spec, frozenset({node.id}))


def pin_message(tx: ReadTx, task: api.Task, node_id: str, reason: str = "", cause: str = "") -> str:
    """Explain why a pinned task waits and how to release it; `reason` is the scheduler's."""
    node, service = tx.nodes.get(node_id), tx.services.get(task.service_id)
    hostname = node_id if node is None else node.description.hostname or node_id
    if node and len(tx.nodes) == 1 and not pairs.awaits_engine(node, task):  # It cannot move.
        return TaskCondition.ONLY_NODE.text(hostname, reason or Rejection.NOT_READY.text("1 node"))
    reason = "removed" if node is None else nodes.why_unavailable(node) or reason
    if nodes.leads_without_agent(node):  # The host and its data are intact.
        cause = "its agent is not running"
    if cause:
        return TaskCondition.PINNED.text(f"{hostname} ({reason}) because {cause}")
    if services.is_global(service):
        return TaskCondition.PINNED.text(f"{hostname} ({reason})")
    if pairs.awaits_engine(node, task):
        return TaskCondition.PINNED.text(
            f"{hostname} until its Docker Engine has joined and is paired:"
            f" swarmctl node pair {hostname}"
        )
    if replica := replica_data.used_by(task):
        replica = data_records.resolve(tx, replica) if options.of_task(task).data_from else replica
        return TaskCondition.PINNED.text(data_homes.describe_wait(tx, replica, hostname, reason))
    flag = "--no-pin"
    if service is not None and not has_pins(service):
        flag = f"--constraint-rm '{tasks.node_constraint(service.spec.task)}'"
    command = f"swarmctl service update {flag} {task.service_annotations.name}"
    if TaskLabel.HOST.is_set(task) and not has_pins(service):
        command = f"swarmctl node drain {node_id}"
    return TaskCondition.PINNED.text(
        f"{hostname} ({reason}); to let it move without its files: {command}"
    )


def _has_other_node(tx: ReadTx, spec: api.TaskSpec, excluded: frozenset[str]) -> bool:
    return any(
        node.id not in excluded
        and nodes.can_take_tasks(node)
        and not nodes.is_foreign(node)
        and fit.satisfies(spec, node)
        for node in tx.nodes.find()
    )
