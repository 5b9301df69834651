"""The invariants that the simulation verifies at every commit.

A check on a change receives the model before the change. A check on a commit receives the model
after the commit and one task that it wrote. Every check yields (invariant, message) pairs.
"""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import defaults
from swarmd.rules.jobs import runs
from swarmd.rules.networking import network_addresses
from swarmd.rules.releases import canaries
from workers.simulation import coverage, model
from workers.simulation.model import ClusterModel

STOP_TIMEOUT_SECONDS: Final = 60.0
MAX_TASKS_PER_SLOT: Final = 40
CLIENTS: Final = ("user", "DeploymentRunner")
"""The actors that change specs on behalf of a user."""
_VXLAN_IDS: Final = "com.docker.network.driver.overlay.vxlanid_list"

DESCRIPTIONS: Final[Mapping[str, str]] = {
    "forward": "a task's state and desired state never move backward",
    "same-task": "a task's service, slot, spec, job iteration and assigned node never change",
    "versions": "every transaction increases the version of the objects that it changes",
    "durable": "every acknowledged write survives a crash",
    "one-per-slot": "a slot has one desired task (two in a start-first update), and a task starts"
    " only after its predecessors on reachable nodes have stopped or exceeded their grace period"
    " by 60 s, unless they drain beside it",
    "ended": "a task that was deleted or reported as exited has no process; and"
    " a task's process is started once, unless its agent restarts it without a manager",
    "local-restart": "an agent without a manager restarts a task if and only if its policy allows",
    "shutdown": "a node shutdown stops every task, dependents first, and none counts as complete",
    "placed": "a task is assigned to a node that is ready, active, and meets its constraints",
    "at-most-one": "a task that needs a lease never starts while its replica runs elsewhere",
    "kept": "a task on a down node is replaced only as its node-loss policy allows",
    "paused": "only a mass failure pauses rescheduling, and no lost task is replaced meanwhile",
    "pinned": "a pinned replica is only assigned to the node that it is pinned to",
    "data": "a replica starts only on its latest data, and never writes to it on two hosts",
    "data-kept": "only `data rm` deletes a data directory, and never one that is in use",
    "room": "reservations on a node never exceed its resources when a task is assigned",
    "ports": "a task is never assigned to a node on which its host port is in use",
    "addresses": "no address is allocated twice, and a node has an address on each of its tasks'"
    " networks",
    "subnets": "no two networks have overlapping subnets or the same VXLAN ID",
    "waits": "a task starts only after its service's dependencies are met",
    "caused": "a job or migration starts only for a due time, a request, a deployment or a boot",
    "once": "it starts once for each cause, apart from the retries that its policy allows",
    "runs": "each due time gets a run, on time if there is a leader, or a recorded reason",
    "reported": "a run is recorded as a success only if a process has succeeded",
    "max-replicas": "an assignment never exceeds the service's limit of replicas per node",
    "held": "while a service's circuit breaker is open, only the probe task starts",
    "given": "a task is prepared with every secret and config that its spec names",
    "update": "only the updater or a user changes an update's status, using valid transitions",
    "first-batch": "an update of one task at a time creates no second task"
    " until the first has run for the monitor period or exited",
    "canary": "until a canary update is promoted, no other replica gets its spec",
    "stays-paused": "a paused update replaces no further task and keeps its rollback target, until"
    " a change that replaces tasks",
    "new-release": "no task of a new release starts before its dependencies are met",
    "old-release": "no task gets a release older than the last one that worked,"
    " except in a rollback",
    "state": "a replica's state matches its process",
    "alerts": "a service that stays down has an alert, and one that keeps running has none",
    "run-spec": "a run keeps one release, which is the job's current one if it had to wait",
    "moves": "a drain, rebalance or restart keeps a slot's version and follows the update order"
    " and parallelism",
    "rebalance": "rebalancing moves no pinned replica, and none to a node that another one leaves",
    "plan": "a plan lists every task of a drained or lost node, and uses only available nodes",
    "job": "a job never exceeds its completions, nor has more active tasks than max_concurrent",
    "lock": "no two active deployments share a lock, and each has that of the stack it changes",
    "migrated": "a service that has worked starts its replicas despite a later migration",
    "job-overlap": "a slot of a migration or scheduled job never has two processes",
    "order": "a deployment changes no other program before its migration has completed",
    "migration": "no deployment other than a stop replaces or removes a running migration",
    "succeeded": "a deployment succeeds only after its specs have replaced the old ones and run",
    "rolled-back": "an automatic rollback restores the specs, replica counts and stopped state",
    "good-target": "a plain or automatic rollback never restores a revision that failed",
    "retained": "a stack's last working revision is retained with its specs and secrets",
    "stays-failed": "a failed deployment's spec starts on no further replica,"
    " and its revision stays failed",
    "safe-rollback": "a plain rollback after a rejected deployment keeps a working revision",
    "rotated": "a rollback names each service that it returns to a superseded secret",
    "hotfix": "an unchanged service on a down node does not fail a deployment",
    "final": "a deployment never changes after its end",
    "withdrawn": "a stopping or unhealthy task gets no new connection",
    "routes": "a service with a healthy, reachable task resolves and routes on every node, also"
    " across an agent restart",
    "rules": "once faults stop, each node's rules match its routing view and the running tasks",
    "independent": "a hung path delays only its own service, whose status names the path",
    "listed": "a listing never counts a task that is dead, stopping or on a down node",
    "unhealthy": "a hung task is withdrawn or stopped, and one that is stopped ends as failed",
    "history": "a slot's task history is bounded",
    "alive": "no manager or agent component crashes, busy-loops or deadlocks",
    "converged": "once faults stop, the cluster converges to its specs and every deployment ends",
}

_State = api.UpdateStatus.UpdateState
_NONE: Final = -1
_UPDATE_TRANSITIONS: Final = {
    (_NONE, _State.UPDATING),
    (_NONE, _State.PAUSED),
    (_NONE, _State.ROLLBACK_STARTED),
    (_State.UPDATING, _State.PAUSED),
    (_State.UPDATING, _State.COMPLETED),
    (_State.UPDATING, _State.ROLLBACK_STARTED),
    (_State.ROLLBACK_STARTED, _State.ROLLBACK_PAUSED),
    (_State.ROLLBACK_STARTED, _State.ROLLBACK_COMPLETED),
}
_IN_PROGRESS: Final = frozenset({_State.UPDATING, _State.ROLLBACK_STARTED})
Violations = Iterator[tuple[str, str]]


def check_task_change(cluster: ClusterModel, new: api.Task, old: api.Task) -> Violations:
    """Check an update to a task.

    A run at boot without a manager, or the late result of a migration, may replace one final state
    with another.
    """
    coverage.evaluate("forward", "same-task")
    is_boot_result = TaskLabel.AWAITS_BOOT.read(old) and tasks.is_terminal(new)
    is_late_result = TaskCondition.OUTCOME_UNKNOWN.holds(old.status) and tasks.is_terminal(new)
    if (
        new.status.state < old.status.state and not (is_boot_result or is_late_result)
    ) or new.desired_state < old.desired_state:
        yield "forward", f"{describe_task(new)} was {describe_task(old)}"
    if old.node_id and new.node_id != old.node_id:
        yield "same-task", f"{describe_task(new)} moved from node {old.node_id}"
    if _identity(new) != _identity(old) or new.spec != old.spec:
        yield "same-task", f"{describe_task(new)} had an immutable field changed"
    if old.status.state < model.ASSIGNED <= new.status.state <= model.RUNNING:
        yield from _check_assignment(cluster, new)
        if pinned_node := cluster.pinned_node(new):
            coverage.evaluate("pinned")
            if pinned_node != new.node_id:
                yield "pinned", f"{describe_task(new)} is pinned to {pinned_node[:6]}"


def check_addresses(cluster: ClusterModel, keys: Iterable[str]) -> Violations:
    """Check that each address allocated by a commit has a single holder."""
    for key in keys:
        coverage.evaluate("addresses")
        if len(cluster.holders[key]) > 1:
            yield "addresses", f"{key} is held by {' and '.join(sorted(cluster.holders[key]))}"


def check_version(new: Any, old: Any) -> Violations:
    coverage.evaluate("versions")
    if new.meta.version.index <= old.meta.version.index:
        yield "versions", f"{new.id} stays at version {new.meta.version.index}"


def check_service_change(actor: str, new: api.Service, old: api.Service) -> Violations:
    """Check a change to a service's update status."""
    before, after = _update_state(canaries.as_update(old)), _update_state(canaries.as_update(new))
    exemptions = {
        "changed by a user": actor in CLIENTS,
        "hidden by a crash": actor == "unknown",
        "rendering of a run": runs.is_scheduled(new),
    }
    if before == after or not coverage.applies("update", exemptions):
        return
    if actor != "Orchestrator" or (before, after) not in _UPDATE_TRANSITIONS:
        yield "update", f"{new.id}: {_state_name(before)} became {_state_name(after)} by {actor}"


def check_commit(cluster: ClusterModel, task: api.Task) -> Violations:
    """Check a task's slot after a commit that wrote the task."""
    if task.service_id not in cluster.services:
        return
    yield from _check_slot(cluster, task)
    yield from _check_job(cluster, task)
    coverage.evaluate("history")
    if len(cluster.slots[cluster.slot_key(task)]) > MAX_TASKS_PER_SLOT:
        yield "history", f"slot {cluster.slot_key(task)} holds more than {MAX_TASKS_PER_SLOT} tasks"


def check_breaker(cluster: ClusterModel, task: api.Task) -> Violations:
    """Check that the circuit breaker, as of the same commit, allows the task to start."""
    service, breaker = cluster.services.get(task.service_id), cluster.breakers.get(task.service_id)
    if service is None or breaker is None:
        return
    exemptions = {
        "spec changed": breaker.state and breaker.spec_version != service.spec_version.index,
        "update in progress": breaker.state and service.update_status.state in _IN_PROGRESS,
    }
    if coverage.applies("held", exemptions) and breaker.state and task.id != breaker.probe_task_id:
        yield "held", f"{describe_task(task)} starts despite an open breaker: {breaker.reason}"


def check_network(cluster: ClusterModel, network: api.Network) -> Violations:
    """Check that a network's subnet and VXLAN ID are unique."""
    for other in cluster.networks.values():
        if other.id == network.id:
            continue
        coverage.evaluate("subnets")
        blocks = [
            block.subnet for net in (network, other) for block in network_addresses.ranges(net)
        ]
        if len(blocks) > 1 and blocks[0].overlaps(blocks[-1]):
            yield "subnets", f"{network.id} and {other.id} have {blocks[0]} and {blocks[-1]}"
        ids = [net.driver_state.options.get(_VXLAN_IDS, "") for net in (network, other)]
        if ids[0] and ids[0] == ids[1]:
            yield "subnets", f"{network.id} and {other.id} have VXLAN ID {ids[0]}"


def check_first_batch(cluster: ClusterModel, task: api.Task, now: float) -> Violations:
    """Check that an update does not create this task while its first batch is being monitored."""
    service = cluster.services.get(task.service_id)
    version = TaskLabel.UPDATE.read(task)
    if version is None or service is None or services.updates_all_at_once(service):
        return
    if service.update_status.state != _State.UPDATING or service.spec_version != task.spec_version:
        return
    if (config := defaults.interpolate(service.spec).update).parallelism != 1:
        return
    if any(TaskLabel.UPDATE.read(other) == version for other in cluster.slot_peers(task)):
        return  # It restarts a task of the update.
    others = [
        other
        for other in cluster.tasks.values()
        if other.service_id == service.id
        and cluster.slot_key(other) != cluster.slot_key(task)
        and TaskLabel.UPDATE.read(other) == version
        and times.seconds(other.meta.created_at) >= times.seconds(service.update_status.started_at)
    ]

    def uptime(other: api.Task) -> float:
        by_manager_clock = tasks.created(task) - tasks.since(other)
        return max(by_manager_clock, now - cluster.state_since[other.id])

    is_monitored = not any(
        other.status.state > model.RUNNING
        or (other.status.state == model.RUNNING and uptime(other) >= defaults.monitor(config))
        for other in others
    )
    is_abandoned = is_monitored and any(
        not model.is_desired(other)
        or tasks.is_unreachable(other)
        or _left_update(cluster, other)
        or (not other.node_id and not all(map(nodes.can_keep_tasks, cluster.nodes.values())))
        for other in others
    )
    if others and coverage.applies("first-batch", {"abandoned": is_abandoned}) and is_monitored:
        yield (
            "first-batch",
            f"{describe_task(task)} is created while {describe_task(others[0])} is monitored",
        )


def _left_update(cluster: ClusterModel, task: api.Task) -> bool:
    """Return whether a global task's node is paused or shutting down, so another is monitored."""
    node = cluster.nodes.get(task.node_id)
    is_excluded = nodes.is_paused(node) or nodes.announced_shutdown(node)
    return task.service_id in cluster.per_node and is_excluded


def check_start(cluster: ClusterModel, task: api.Task, now: float, since: float) -> Violations:
    """Check that the slot is free for a starting task that was created at `since`."""
    others = [
        other
        for other in cluster.slot_peers(task)
        if model.may_run(other) and not cluster.is_lost(other.node_id)
    ]
    stopping = [other for other in others if not model.is_desired(other)]
    is_draining = all(other.endpoint.ports for other in stopping)
    grace = max((defaults.stop_grace(other.spec) for other in stopping), default=0.0)
    exemptions = {
        "stop timed out": stopping and now - since >= grace + STOP_TIMEOUT_SECONDS,
        "start-first": stopping
        and (len(others) == 1 or is_draining)
        and cluster.may_overlap([task, *others]),
    }
    if coverage.applies("one-per-slot", exemptions) and stopping:
        yield (
            "one-per-slot",
            f"{describe_task(task)} starts while {describe_task(stopping[0])} may still run",
        )


def _check_slot(cluster: ClusterModel, task: api.Task) -> Violations:
    """Check for a second active task. Prepared replacements and other job iterations are exempt."""
    others = [
        other
        for other in cluster.slot_peers(task)
        if model.is_desired(other)
        and other.status.state <= model.RUNNING
        and not cluster.is_standby(other)
    ]
    desired = (
        model.is_desired(task)
        and task.status.state <= model.RUNNING
        and not cluster.is_standby(task)
    )
    overlaps = len(others) == 1 and cluster.may_overlap([task, *others])
    if desired and coverage.applies("one-per-slot", {"start-first": overlaps}) and others:
        yield (
            "one-per-slot",
            f"{describe_task(task)} and {describe_task(others[0])} are both desired",
        )


def _check_job(cluster: ClusterModel, task: api.Task) -> Violations:
    service = cluster.services[task.service_id]
    if service.spec.WhichOneof("mode") != "replicated_job":
        return
    iteration = service.job_status.job_iteration.index
    current = [
        other
        for number in range(_slots_end(cluster, service.id))
        for other in cluster.slot((service.id, number, ""))
        if other.job_iteration.index == iteration and not tasks.is_failure_hook(other)
    ]
    # Ignore tasks that were shut down: they may have completed on a disconnected node.
    completed = [
        other.slot
        for other in current
        if other.status.state == model.COMPLETE and model.is_desired(other)
    ]
    active = [
        other
        for other in current
        if model.is_desired(other) and other.status.state < model.COMPLETE
    ]
    spec = service.spec.replicated_job
    is_resized = runs.is_scheduled(service) and (service.id, iteration) in cluster.resized_runs
    if not coverage.applies("job", {"limits changed during the run": is_resized}):
        return
    if len(completed) > spec.total_completions:
        yield (
            "job",
            f"{describe_task(task)}: {len(completed)} completions of {spec.total_completions}",
        )
    if len(active) > spec.max_concurrent:
        yield (
            "job",
            f"{describe_task(task)}: {len(active)} active tasks, limit {spec.max_concurrent}",
        )


def _slots_end(cluster: ClusterModel, service_id: str) -> int:
    job = cluster.services[service_id].spec.replicated_job
    return int(job.total_completions) + 16  # an earlier iteration may have had more


def _check_assignment(cluster: ClusterModel, task: api.Task) -> Violations:
    node = cluster.nodes.get(task.node_id)
    is_hidden = node is not None and node.meta.version.index > task.meta.version.index
    if not coverage.applies("placed", {"node state hidden by a crash": is_hidden}):
        return
    if node is None or not model.takes_tasks(node):
        yield "placed", f"{describe_task(task)}: its node {task.node_id} is not available"
        return
    if not model.meets_constraints(node, task.spec.placement.constraints):
        yield "placed", f"{describe_task(task)}: {task.node_id} does not meet its constraints"
    attached = {attachment.network.id for attachment in node.attachments}
    if any(attachment.network.id not in attached for attachment in task.networks):
        yield "addresses", f"{describe_task(task)}: {node.id} has no address on its network"
    others = cluster.competitors(node.id, task)
    demands = {
        "room": task.spec.resources.reservations.ByteSize(),
        "ports": model.host_ports(task),
        "max-replicas": task.spec.placement.max_replicas,
    }
    coverage.evaluate(*(invariant for invariant, demand in demands.items() if demand))
    resource = model.insufficient_resource(node, others, task)
    if resource and task.spec.resources.reservations.ByteSize():
        yield "room", f"{describe_task(task)}: {node.id} has insufficient {resource}"
    names = set(model.assigned_names(task))
    for other in others:
        if model.host_ports(task) & model.host_ports(other):
            yield (
                "ports",
                f"{describe_task(task)} and {describe_task(other)} share a port of {node.id}",
            )
        if names.intersection(model.assigned_names(other)):
            yield (
                "room",
                f"{describe_task(task)} and {describe_task(other)} share a resource of {node.id}",
            )
    limit = task.spec.placement.max_replicas
    replicas = [
        other for other in others if other.service_id == task.service_id and model.is_desired(other)
    ]
    if limit and len(replicas) + 1 > limit:
        yield (
            "max-replicas",
            f"{describe_task(task)}: {node.id} has {len(replicas)} replicas, limit {limit}",
        )


def _identity(task: api.Task) -> tuple[object, ...]:
    return task.service_id, task.slot, task.job_iteration.index, task.spec_version.index


def _update_state(service: api.Service) -> int:
    return service.update_status.state if service.HasField("update_status") else _NONE


def _state_name(state: int) -> str:
    return "no update" if state == _NONE else _State.Name(_State.ValueType(state))


def describe_task(task: api.Task) -> str:
    """Describe a task for traces and violation messages."""
    name = api.TaskState.Name
    location = f" on {task.node_id[:6]}" if task.node_id else ""
    slot = f".{task.slot}" if task.slot else ""
    return (
        f"task {task.id[:6]} of {task.service_annotations.name}{slot}{location}"
        f" ({name(task.status.state)}, desired {name(task.desired_state)})"
    )
