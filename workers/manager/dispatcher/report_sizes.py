"""Size limits for agent reports, since a large write delays the reports of all nodes."""

from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError

_MAX_TEXT_LENGTH: Final = 4_096  # the tail is kept too, because it often holds the cause
_TAIL_LENGTH: Final = 1_024
_MAX_STATUS_BYTES: Final = 64 << 10
_MAX_DESCRIPTION_BYTES: Final = 512 << 10


def truncate_status(status: api.TaskStatus) -> api.TaskStatus:
    """Return the status, or a truncated copy if it is too large."""
    if status.ByteSize() <= _MAX_TEXT_LENGTH:
        return status
    copy = api.TaskStatus()
    copy.CopyFrom(status)
    copy.message, copy.err = _truncate(status.message), _truncate(status.err)
    if copy.ByteSize() > _MAX_STATUS_BYTES:
        copy.ClearField("container")
        copy.ClearField("port_status")
        copy.ClearField("local_exits")
    return copy


def check_description(description: api.NodeDescription) -> None:
    """Raise InvalidArgumentError if a node description is too large."""
    size = description.ByteSize()
    if size > _MAX_DESCRIPTION_BYTES:
        raise InvalidArgumentError(
            f"node description of {size} bytes is too large: the maximum is"
            f" {_MAX_DESCRIPTION_BYTES}; check the number of labels"
        )


def _truncate(text: str) -> str:
    if len(text) <= _MAX_TEXT_LENGTH:
        return text
    return f"{text[: _MAX_TEXT_LENGTH - _TAIL_LENGTH]} … {text[-_TAIL_LENGTH:]}"
