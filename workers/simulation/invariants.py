"""What must hold at every commit, as a list: a name, a sentence, and the check (pure).

A check of a change is given the picture before it and the change; a check of a commit is given the
picture after it and one task that it wrote. Each yields what is wrong, in words.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import defaults, dependencies, labels, network_addresses, runs, tasks, times
from workers.simulation import model as of
from workers.simulation.model import ClusterModel

OLD_TASK_SECONDS: Final = 60.0
MAX_TASKS_PER_SLOT: Final = 40
_VXLAN_IDS: Final = "com.docker.network.driver.overlay.vxlanid_list"

DESCRIPTIONS: Final[Mapping[str, str]] = {
    "forward": "a task's state only goes forward, and so does its desired state",
    "same-task": "a task's service, slot, spec and job iteration never change, nor its node once"
    " it has one",
    "versions": "every write gives an object a higher version",
    "durable": "what anyone was told, a user or a component, is there after a crash",
    "one-per-slot": "a slot has one wanted task, and one is let go only when no unwanted one of its"
    " slot can run on a node in touch, or 60 s after its grace period; with updates that start"
    " first, two",
    "ended": "a task that its agent reported as ended, or that was forgotten, has no process; and"
    " a task's process is started once, unless its agent restarts it without a manager",
    "local-restart": "an agent without a manager restarts a task if and only if its policy allows",
    "shutdown": "a node shutdown stops every task, dependents first, and none counts as complete",
    "placed": "a task is assigned to a node that is ready, active, and meets its constraints",
    "pinned": "a pinned replica is only assigned to the node that it is pinned to",
    "room": "reservations on a node never exceed what it offers, at any assignment",
    "ports": "two tasks on a node never share a host port, at any assignment",
    "addresses": "no address of a network is given to two, and a node has one on each of its tasks'"
    " networks",
    "subnets": "no two networks have an address or a VXLAN id in common",
    "waits": "a task is let go only when each service that it depends on is so far",
    "runs": "a job with a schedule runs once for each time that is due, and when a leader is there,"
    " at that time",
    "max-replicas": "a node has no more tasks of a service than its limit, at any assignment",
    "held": "while a service is held, none of its tasks is let go but the one that is tried",
    "given": "a task is prepared with every secret and config that its spec names",
    "update": "an update's status moves only along its machine, and only by the updater or a user",
    "first-batch": "where a service says nothing of its updates, an update makes no second task"
    " before the first one ran for 5 s, or ended",
    "job": "a job completes each slot once, is never behind what it completed, and never has more"
    " tasks at work than max_concurrent",
    "history": "a slot's past stays bounded",
    "alive": "no part of the manager or of an agent fails, spins, or waits for ever",
    "converged": "once faults stop, the cluster becomes what its specs ask for",
}

_State = api.UpdateStatus.UpdateState
_NONE: Final = -1
_MOVES: Final = {
    (_NONE, _State.UPDATING),
    (_NONE, _State.PAUSED),
    (_NONE, _State.ROLLBACK_STARTED),
    (_State.UPDATING, _State.PAUSED),
    (_State.UPDATING, _State.COMPLETED),
    (_State.UPDATING, _State.ROLLBACK_STARTED),
    (_State.ROLLBACK_STARTED, _State.ROLLBACK_PAUSED),
    (_State.ROLLBACK_STARTED, _State.ROLLBACK_COMPLETED),
}
_RUN_MOVES: Final = {
    (_State.COMPLETED, _State.UPDATING),
    (_State.PAUSED, _State.UPDATING),
    (_State.UPDATING, _State.COMPLETED),
    (_State.UPDATING, _State.PAUSED),
}
_UNDER_WAY: Final = frozenset({_State.UPDATING, _State.ROLLBACK_STARTED})
_ORPHANED: Final = api.TaskState.ORPHANED
Violations = Iterator[tuple[str, str]]


def check_task_change(picture: ClusterModel, new: api.Task, old: api.Task) -> Violations:
    """What is wrong with this change of a task."""
    if new.status.state < old.status.state or new.desired_state < old.desired_state:
        yield "forward", f"{describe_task(new)} was {describe_task(old)}"
    if old.node_id and new.node_id != old.node_id:
        yield "same-task", f"{describe_task(new)} moved from node {old.node_id}"
    if _identity(new) != _identity(old) or new.spec != old.spec:
        yield "same-task", f"{describe_task(new)} became another"
    if old.status.state < of.ASSIGNED <= new.status.state <= of.RUNNING:
        yield from _assignment(picture, new)
        if picture.pinned_node(new) not in ("", new.node_id):
            yield "pinned", f"{describe_task(new)} is pinned to {picture.pinned_node(new)[:6]}"


def check_addresses(picture: ClusterModel, keys: Iterable[str]) -> Violations:
    """What is wrong with the addresses that a commit gave."""
    for key in keys:
        if len(picture.holders[key]) > 1:
            yield "addresses", f"{key} is of {' and of '.join(sorted(picture.holders[key]))}"


def check_version(new: Any, old: Any) -> Violations:
    if new.meta.version.index <= old.meta.version.index and not _made_at_once(new, old):
        yield "versions", f"{new.id} stays at version {new.meta.version.index}"


def _made_at_once(new: Any, old: Any) -> bool:
    """One transaction wrote it twice, and both events bear its version.

    It made a task and took it on to PENDING, or gave a node addresses for several tasks.
    """
    if new.meta.version.index != old.meta.version.index:
        return False
    if isinstance(new, api.Node):
        return len(new.attachments) > len(old.attachments)
    states = (api.TaskState.NEW, api.TaskState.PENDING)
    return isinstance(new, api.Task) and states == (old.status.state, new.status.state)


def check_service_change(actor: str, new: api.Service, old: api.Service) -> Violations:
    """What is wrong with this change of a service's update status."""
    before, after = _update_state(old), _update_state(new)
    if before == after or actor in ("user", "unknown"):
        return
    moves = _RUN_MOVES if runs.has_schedule(new) else _MOVES
    if actor != "Orchestrator" or (before, after) not in moves:
        yield "update", f"{new.id}: {_word(before)} became {_word(after)} by {actor}"


def check_commit(picture: ClusterModel, task: api.Task) -> Violations:
    """What is wrong about this task's slot after a commit that wrote it."""
    if task.service_id not in picture.services:
        return
    yield from _slot(picture, task)
    yield from _job(picture, task)
    if len(picture.slots[picture.slot_key(task)]) > MAX_TASKS_PER_SLOT:
        yield "history", f"slot {picture.slot_key(task)} holds more than {MAX_TASKS_PER_SLOT} tasks"


def check_held_start(picture: ClusterModel, task: api.Task) -> Violations:
    """What is wrong with letting this task go, by the breaker as it is after that."""
    service, breaker = picture.services.get(task.service_id), picture.breakers.get(task.service_id)
    if service is None or breaker is None or task.id == breaker.probe_task_id:
        return
    present = breaker.spec_version == service.spec_version.index
    if breaker.state and present and service.update_status.state not in _UNDER_WAY:
        yield "held", f"{describe_task(task)} starts, and its service is held: {breaker.reason}"


def check_dependencies(picture: ClusterModel, task: api.Task) -> Violations:
    """What is wrong with letting this task go, by the services that it is to wait for."""
    if labels.START_REASON in task.annotations.labels:
        return  # dependencies do not block a version that has run before
    service = picture.services.get(task.service_id)
    for name, condition in (dependencies.read(service.spec) if service else {}).items():
        if not dependencies.is_met(condition, *picture.find_service(name)):
            yield "waits", f"{describe_task(task)} starts, and {name} is not {condition}"


def check_network(picture: ClusterModel, network: api.Network) -> Violations:
    """What is wrong with what this network was given."""
    for other in picture.networks.values():
        if other.id == network.id:
            continue
        blocks = [room.subnet for one in (network, other) for room in network_addresses.ranges(one)]
        if len(blocks) > 1 and blocks[0].overlaps(blocks[-1]):
            yield "subnets", f"{network.id} and {other.id} have {blocks[0]} and {blocks[-1]}"
        ids = [one.driver_state.options.get(_VXLAN_IDS, "") for one in (network, other)]
        if ids[0] and ids[0] == ids[1]:
            yield "subnets", f"{network.id} and {other.id} have VXLAN id {ids[0]}"


def check_first_batch(picture: ClusterModel, task: api.Task, now: float) -> Violations:
    """What is wrong with making this task now, where the update of its service made it."""
    service = picture.services.get(task.service_id)
    version = task.annotations.labels.get(labels.UPDATE)
    if version is None or service is None or service.spec.HasField("update"):
        return
    if service.update_status.state != _State.UPDATING or service.spec_version != task.spec_version:
        return
    others = [
        one
        for one in picture.tasks.values()
        if one.service_id == service.id
        and picture.slot_key(one) != picture.slot_key(task)
        and one.annotations.labels.get(labels.UPDATE) == version
        and times.seconds(one.meta.created_at) >= times.seconds(service.update_status.started_at)
    ]

    def uptime(other: api.Task) -> float:
        by_manager_clock = tasks.created(task) - tasks.since(other)
        return max(by_manager_clock, now - picture.state_since[other.id])

    if others and not any(
        one.status.state > of.RUNNING
        or not of.is_desired(one)
        or tasks.is_unreachable(one)
        or (one.status.state == of.RUNNING and uptime(one) >= defaults.MONITOR_SECONDS)
        for one in others
    ):
        yield (
            "first-batch",
            f"{describe_task(task)} is made while {describe_task(others[0])} is new",
        )


def check_start(picture: ClusterModel, task: api.Task, now: float, since: float) -> Violations:
    """What is wrong with letting this task go, which came to its slot at `since`."""
    others = [
        other
        for other in picture.slot_peers(task)
        if of.may_run(other) and not picture.is_lost(other.node_id)
    ]
    unwanted = [other for other in others if not of.is_desired(other)]
    grace = max((defaults.stop_grace(other.spec) for other in unwanted), default=0.0)
    if now - since >= grace + OLD_TASK_SECONDS:
        return
    allowed = 1 if task.service_id in picture.overlaps else 0
    if unwanted and len(others) > allowed:
        yield (
            "one-per-slot",
            f"{describe_task(task)} starts while {describe_task(unwanted[0])} may still run",
        )


def _slot(picture: ClusterModel, task: api.Task) -> Violations:
    others = [
        other
        for other in picture.slot_peers(task)
        if of.is_desired(other)
        and other.status.state <= of.RUNNING
        and not picture.is_standby(other)
    ]
    wanted = (
        of.is_desired(task) and task.status.state <= of.RUNNING and not picture.is_standby(task)
    )
    allowed = 2 if task.service_id in picture.overlaps else 1
    if wanted and len(others) + 1 > allowed:
        yield (
            "one-per-slot",
            f"{describe_task(task)} and {describe_task(others[0])} are both wanted",
        )


def _job(picture: ClusterModel, task: api.Task) -> Violations:
    service = picture.services[task.service_id]
    if service.spec.WhichOneof("mode") != "replicated_job":
        return
    iteration = service.job_status.job_iteration.index
    mine = [
        one
        for number in range(_slots_end(picture, service.id))
        for one in picture.slot((service.id, number, ""))
        if one.job_iteration.index == iteration and not runs.is_failure_hook(one)
    ]
    # One that was told to stop may have run on, on a node that did not hear it.
    done = [one.slot for one in mine if one.status.state == of.COMPLETE and of.is_desired(one)]
    at_work = [one for one in mine if of.is_desired(one) and one.status.state < of.COMPLETE]
    asked = service.spec.replicated_job
    if len(done) != len(set(done)):
        yield "job", f"{describe_task(task)}: a slot was completed twice"
    if runs.has_schedule(service):
        return  # its run goes on when another number is asked for
    if len(done) > asked.total_completions:
        yield "job", f"{describe_task(task)}: {len(done)} completions of {asked.total_completions}"
    if len(at_work) > asked.max_concurrent:
        yield (
            "job",
            f"{describe_task(task)}: {len(at_work)} at work, and {asked.max_concurrent} may be",
        )


def _slots_end(picture: ClusterModel, service_id: str) -> int:
    job = picture.services[service_id].spec.replicated_job
    return int(job.total_completions) + 16  # an earlier iteration may have had more


def _assignment(picture: ClusterModel, task: api.Task) -> Violations:
    node = picture.nodes.get(task.node_id)
    if node is None or not of.takes_tasks(node):
        yield "placed", f"{describe_task(task)}: its node {task.node_id} takes no tasks"
        return
    if not of.meets_constraints(node, task.spec.placement.constraints):
        yield "placed", f"{describe_task(task)}: {task.node_id} does not meet its constraints"
    there = {one.network.id for one in node.attachments}
    if any(one.network.id not in there for one in task.networks):
        yield "addresses", f"{describe_task(task)}: {node.id} has no address on its network"
    others = picture.competitors(node.id, task)
    lacking = of.insufficient_resource(node, others, task)
    if lacking:
        yield "room", f"{describe_task(task)}: {node.id} has not enough {lacking}"
    names = set(of.assigned_names(task))
    for other in others:
        if of.host_ports(task) & of.host_ports(other):
            yield (
                "ports",
                f"{describe_task(task)} and {describe_task(other)} share a port of {node.id}",
            )
        if names.intersection(of.assigned_names(other)):
            yield (
                "room",
                f"{describe_task(task)} and {describe_task(other)} share a resource of {node.id}",
            )
    most = task.spec.placement.max_replicas
    alike = [one for one in others if one.service_id == task.service_id and of.is_desired(one)]
    if most and len(alike) + 1 > most:
        yield (
            "max-replicas",
            f"{describe_task(task)}: {node.id} has {len(alike)} already, of {most}",
        )


def _identity(task: api.Task) -> tuple[object, ...]:
    return task.service_id, task.slot, task.job_iteration.index, task.spec_version.index


def _update_state(service: api.Service) -> int:
    return service.update_status.state if service.HasField("update_status") else _NONE


def _word(state: int) -> str:
    return "no update" if state == _NONE else _State.Name(_State.ValueType(state))


def describe_task(task: api.Task) -> str:
    """A task in a few words."""
    name = api.TaskState.Name
    where = f" on {task.node_id[:6]}" if task.node_id else ""
    slot = f".{task.slot}" if task.slot else ""
    return (
        f"task {task.id[:6]} of {task.service_annotations.name}{slot}{where}"
        f" ({name(task.status.state)}, wanted {name(task.desired_state)})"
    )
