"""Describe how an operation has ended. As in `words`, a message is protobuf or its JSON form."""

from collections.abc import Iterator, Sequence
from typing import Any

from swarmd.rules.display import words


def describe_failure(failure: Any, output: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield the text and the prefix of each line about a Deployment.Failure."""
    yield words.brief_error(failure.message), ""
    for line in output:
        yield line.expandtabs(), "  | "
    for hint in words.release_hint(output, is_read_only=failure.read_only_release):
        yield hint, ""


def lacks_output(failure: Any) -> bool:
    """Return whether the task's output was too late to be stored, or needs another role."""
    return bool(failure.task_id) and list(failure.output) in ([], ["REDACTED"])


def describe_unchanged(verb: str, deployment: Any) -> str:
    """Explain why an operation has changed none of its programs."""
    remarks = [f"{item.name} {item.remark or 'is not running'}" for item in deployment.members]
    return f"Nothing to {verb}: {words.listed(remarks)}"


def describe_not_awaited(names: str) -> str:
    return (
        "the change was made but not awaited: a leader of swarmd 0.8.0 cannot follow it while a"
        " manager joins, or if the service has no revision yet; check it with"
        f" `swarmctl service ps {names}`"
    )
