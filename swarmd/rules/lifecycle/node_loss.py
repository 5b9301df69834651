"""The rules for tasks on lost nodes that managers, agents and clients share."""

from typing import TYPE_CHECKING, Final

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.rules import labels
from swarmd.rules.settings import options
from swarmd.rules.settings.option_types import NodeLoss

if TYPE_CHECKING:
    from swarmd.api.protos.node_loss_pb2 import Pause

JOB_GUARD: Final = api.PluginDescription(type="Store", name="node.job-guard")
"""Advertised by a node that can stop any of its jobs at the end of a default lease."""
KILL_SECONDS: Final = 2.0
"""The time that a node has to kill a task after its lease has expired."""
MAX_CLOCK_DRIFT: Final = 0.02
"""The largest supported difference between the rates of two hosts' clocks."""
RESUME_COMMAND: Final = "swarmctl cluster resume"

_OPTION: Final = options.OPTIONS["node_loss"]
_LABEL: Final = _OPTION.label
_OLD_DEFAULT_LEASE_SECONDS: Final = 30.0  # before 0.4.0


def is_at_most_one(spec: api.ServiceSpec) -> bool:
    """Return whether the service's new tasks need a lease."""
    return (
        _LABEL in spec.annotations.labels
        and options.of_service(spec).node_loss is NodeLoss.AT_MOST_ONE
    )


def has_other_policy(spec: api.ServiceSpec) -> bool:
    """Return whether the service sets a delay or a policy other than at-most-one."""
    is_set = _is_set("node_loss", spec.annotations) or explicit_delay(spec) is not None
    return is_set and not is_at_most_one(spec)


def asks_for_replacement(spec: api.ServiceSpec) -> bool:
    """Return whether the service sets the policy `replace` itself."""
    is_set = _is_set("node_loss", spec.annotations)
    return is_set and options.of_service(spec).node_loss is NodeLoss.REPLACE


def can_guard_jobs(node: api.Node) -> bool:
    return JOB_GUARD in node.description.engine.plugins


def mark_unknown_outcome(task: api.Task, status: api.TaskStatus) -> None:
    """Turn the expiry of an exclusive task's lease into a failure, which is not excused."""
    if TaskLabel.EXCLUSIVE.is_set(task) and TaskCondition.LEASE_EXPIRED.holds(status):
        TaskCondition.OUTCOME_UNKNOWN.write(status)


def is_unresolved_migration(task: api.Task) -> bool:
    """Return whether the task may have completed, and so only a user may run it again."""
    is_unknown = TaskCondition.OUTCOME_UNKNOWN.holds(task.status)
    return is_unknown and labels.CRON not in task.service_annotations.labels


def lease_seconds(task: api.Task) -> float:
    """Return the duration of the lease that the task needs in order to run, or 0 for none."""
    if not task.service_annotations.labels.get(_LABEL):
        return TaskLabel.EXCLUSIVE.read(task)
    values = options.of_task(task)
    return values.node_loss_lease if values.node_loss is NodeLoss.AT_MOST_ONE else 0.0


def min_lease_seconds(task: api.Task) -> float:
    """Return the shortest duration for which a leader of any release grants the task's lease."""
    seconds = lease_seconds(task)
    if _is_set("node_loss_lease", task.service_annotations) or TaskLabel.EXCLUSIVE.read(task):
        return seconds
    return min(seconds, _OLD_DEFAULT_LEASE_SECONDS)


def explicit_delay(spec: api.ServiceSpec) -> float | None:
    """Return the service's own `swarmd.node-loss.delay`, or None if the default applies."""
    is_set = _is_set("node_loss_delay", spec.annotations)
    return options.of_service(spec).node_loss_delay if is_set else None


def _is_set(name: str, annotations: api.Annotations) -> bool:
    option = options.OPTIONS[name]
    has_label = bool(annotations.labels.get(option.label))
    return has_label and option not in options.from_labels(annotations.labels, {}).invalid


def lease_id(service: api.Service, task: api.Task) -> str:
    """Return the ID of the replica's lease. It uses the name to cover a recreated service too."""
    replica = task.node_id if services.is_per_node(service) else task.slot
    return f"{service.spec.annotations.name}.{replica}"


def runs_without_lease(task: api.Task, node: api.Node | None) -> bool:
    """Return whether the task may be running and would continue if its node were disconnected."""
    if node is None or not tasks.is_assigned(task):
        return False
    return not lease_seconds(task) or nodes.is_foreign(node)


def describe_pause(pause: "Pause", now: float) -> str:
    """Return the cause and the remaining time of a rescheduling pause."""
    cause = f"{len(pause.node_ids)} of {pause.total_nodes} nodes were lost at once"
    elapsed = max(0.0, now - times.seconds(pause.meta.created_at))
    remaining = times.format_duration(max(0.0, pause.timeout_seconds - elapsed))
    return f"rescheduling is paused for up to {remaining} because {cause}"
