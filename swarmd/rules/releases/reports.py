"""Describe the progress and the failures of a service's update."""

from typing import Final

from swarmd import api
from swarmd.api import services
from swarmd.api.conditions import TaskCondition
from swarmd.rules.display import errors
from swarmd.rules.releases import canaries, payload_versions
from swarmd.rules.releases.verdicts import Progress
from swarmd.rules.replicas import failures
from swarmd.rules.replicas.state import MIN_UPTIME_HINT

_Update = api.UpdateStatus.UpdateState
_HEADLINES: Final = {
    _Update.PAUSED: "update paused",
    _Update.ROLLBACK_PAUSED: "rollback paused",
    _Update.ROLLBACK_COMPLETED: "update failed and was rolled back",
}


def summarize(service: api.Service, progress: Progress) -> str:
    """Format the converged and desired task counts, plus the updated count during an update."""
    text = f"{progress.converged} of {progress.desired} {progress.goal}"
    if services.update_in_progress(service):
        text += f", {progress.updated} of {progress.desired} updated"
        if monitoring := services.monitoring_step(service):
            text += f", {monitoring}"
    return text


def describe_failure(
    service: api.Service, progress: Progress, hostname: str, headline: str = ""
) -> str:
    """Describe why a service has failed. `hostname` is the node of the task that explains it."""
    headline = headline or _HEADLINES.get(service.update_status.state, "service failed")
    task, reason = progress.failed_task, "; ".join(progress.reasons)
    if task is None:
        return f"{headline}: {'; '.join(map(errors.describe, progress.reasons))}"
    name = service.spec.annotations.name
    replica = f"{name}.{task.slot or task.node_id}".rstrip(".")  # as in `service ps`
    if services.is_per_node(service):
        replica = f"{name} on {hostname}"
    return f"{headline}: {replica}{describe_exit(task, reason)}"


def describe_exit(task: api.Task, reason: str) -> str:
    if task.status.state == api.TaskState.COMPLETE and task.id in reason:
        return f" exited with 0 shortly after starting ({MIN_UPTIME_HINT})"
    return failures.describe(task.status.err or reason)


def describe_unreachable_port(service: api.Service, progress: Progress) -> str:
    """Return a warning if a published port cannot reach a running task, and otherwise ""."""
    reason = next(filter(TaskCondition.LOOPBACK_ONLY.is_text, progress.reasons), "")
    return reason and f"{service.spec.annotations.name} {reason}"


def describe_pause(service: api.Service, view: api.Service) -> str:
    """Return a warning that the update is still paused. `view` is from `without_slots`."""
    name = service.spec.annotations.name
    is_update = service.update_status.state == api.UpdateStatus.UpdateState.PAUSED
    resume = "promote" if canaries.is_active(service) else "update"
    text = f"the {'update' if is_update else 'rollback'} of {name} is still paused"
    if view.spec_version != service.spec_version:
        text += ", so new replicas run the previous version"
    text += f": resume it with `swarmctl service {resume} --force {name}`"
    if not is_update:
        return text
    text += f", or undo it with `swarmctl service rollback {name}`"
    return "; ".join((text, *payload_versions.held_warnings(service, [service.previous_spec.task])))
