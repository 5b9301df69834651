"""How much an agent may say (pure): the store keeps it, and every node's reports wait for that."""

from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError

_MOST_TEXT: Final = 4_096  # characters; the beginning of an error tells most, its end the reason
_TAIL: Final = 1_024
_MOST_STATUS: Final = 64 << 10
_MOST_DESCRIPTION: Final = 512 << 10


def truncate_status(status: api.TaskStatus) -> api.TaskStatus:
    """The status, without what is too long in it; itself, where nothing is."""
    if status.ByteSize() <= _MOST_TEXT:
        return status
    own = api.TaskStatus()
    own.CopyFrom(status)
    own.message, own.err = _cut(status.message), _cut(status.err)
    if own.ByteSize() > _MOST_STATUS:
        own.ClearField("container")
        own.ClearField("port_status")
    return own


def check_description(description: api.NodeDescription) -> None:
    """Raises InvalidArgumentError where it is more than a node can have to say of itself."""
    size = description.ByteSize()
    if size > _MOST_DESCRIPTION:
        raise InvalidArgumentError(
            f"a node's description of {size} bytes is too large: {_MOST_DESCRIPTION} is the most;"
            " are there too many labels?"
        )


def _cut(text: str) -> str:
    if len(text) <= _MOST_TEXT:
        return text
    return f"{text[: _MOST_TEXT - _TAIL]} … {text[-_TAIL:]}"
