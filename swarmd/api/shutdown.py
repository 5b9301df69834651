"""How an agent announces that its node is shutting down.

The phase is sent as gRPC metadata of Session and Heartbeat calls. Managers that do not know the
key, such as Docker Engine, ignore it and detect the shutdown by missed heartbeats.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Any, Final

_KEY: Final = "swarmd-shutdown"


class Phase(StrEnum):
    """The progress of a node shutdown."""

    STOPPING = "stopping"
    """The node is stopping its tasks and accepts no new ones."""
    STOPPED = "stopped"
    """All tasks have stopped and their final statuses have been reported."""


def to_metadata(phase: Phase) -> tuple[str, str]:
    """Return the metadata entry that announces the phase."""
    return _KEY, phase.value


def from_metadata(metadata: Iterable[Any] | None) -> Phase | None:
    """Return the phase that a call announces, if any."""
    value = next((value for key, value in metadata or () if key == _KEY), None)
    return next((phase for phase in Phase if phase == value), None)
