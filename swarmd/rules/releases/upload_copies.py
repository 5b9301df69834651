"""Interpret the copies of an upload on the managers."""

from collections import Counter
from collections.abc import Iterator

from swarmd.api.protos.artifacts_pb2 import UploadCopy, UploadStatus
from swarmd.rules.releases.artifacts import PREFIX_CHARS

_STATES = {
    UploadCopy.UNREACHABLE: "unreachable",
    UploadCopy.MISSING: "not copied yet",
    UploadCopy.COPYING: "copying",
}


def holders(status: UploadStatus) -> list[UploadCopy]:
    """Return the complete copies on the managers that responded."""
    return [copy for copy in status.copies if copy.state == UploadCopy.STORED]


def title(status: UploadStatus) -> str:
    """Name an upload in a message, together with the services that use it."""
    users = ", ".join(status.services[:3]) + (" and others" if status.services[3:] else "")
    return (
        f"upload {status.name} ({status.digest[:PREFIX_CHARS]}) of {users or 'an older revision'}"
    )


def manager_names(status: UploadStatus) -> dict[str, str]:
    """Map node IDs to hostnames, or to the ID itself if the hostname is missing or ambiguous."""
    count = Counter(copy.hostname for copy in status.copies)
    return {
        copy.node_id: copy.hostname if copy.hostname and count[copy.hostname] == 1 else copy.node_id
        for copy in status.copies
    }


def describe_problems(status: UploadStatus) -> str:
    """Explain why some managers lack the upload, or return "" if none does."""
    if all(copy.state == UploadCopy.MISSING for copy in status.copies):
        return "lost: deploy the same files again"
    return "; ".join(_iter_problems(status)) if len(holders(status)) < len(status.copies) else ""


def _iter_problems(status: UploadStatus) -> Iterator[str]:
    names = manager_names(status)
    for copy in status.copies:
        problem = "" if copy.state == UploadCopy.UNREACHABLE else copy.problem  # too technical
        if text := problem or _STATES.get(copy.state):
            yield f"{names[copy.node_id]}: {text}"
