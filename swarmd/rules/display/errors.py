"""Describe the stored conditions in words that suit one server as well as a cluster."""

from typing import Any, Final

from swarmd.api.conditions import ErrorForm, Rejection, TaskCondition, UpdateCondition

_ERRORS: Final = {
    ErrorForm.EXIT: "exit {}{}",
    ErrorForm.FAILURE: "{}",
    TaskCondition.LOST_WITH: "its {} went down",
    TaskCondition.DATA_LOCKED: "waiting for another process to release the data directory",
    TaskCondition.MISSING_PAYLOAD: "not received yet: {}",
    TaskCondition.STOPPING: "stopping for a shutdown",
    TaskCondition.STOPPED_BY_SHUTDOWN: "stopped by a shutdown",
    UpdateCondition.HELD: "waiting for an unhealthy replica to recover",
    UpdateCondition.TASK_FAILED: "{} because a replica failed or exited early",
}
_REJECTIONS: Final = {
    Rejection.NOT_READY: "a server is not ready, or is drained",
    Rejection.RESOURCES: "not enough free resources for its reservation",
    Rejection.NO_SUPERVISOR: "no engine for host processes",
    Rejection.MAX_REPLICAS: "it has reached its limit of replicas per server",
    Rejection.OTHER: "{}{}",
}


def describe(text: str) -> str:
    """Return the error of a task, or the message of an update, for a person."""
    if details := ErrorForm.NO_NODE.parse(text) or TaskCondition.ONLY_NODE.parse(text):
        return f"cannot start: {describe_rejections(details[-1] or '') or 'no server is ready'}"
    if TaskCondition.DATA_WAIT.is_text(text):
        return "its data " + text.removeprefix(TaskCondition.DATA_WAIT.prefix)
    return _render(text, _ERRORS)


def describe_rejections(text: str) -> str:
    """Return the scheduler's reasons without their numbers of nodes."""
    return "; ".join(_render(part, _REJECTIONS) for part in text.split("; "))


def _render(text: str, words: dict[Any, str]) -> str:
    for condition, template in words.items():
        if (details := condition.parse(text)) is not None:
            return template.format(*details)
    return text
