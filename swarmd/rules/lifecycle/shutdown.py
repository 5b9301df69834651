"""How an agent announces that its node is shutting down, or that it stops and leaves its tasks.

The phase is sent as gRPC metadata of Session and Heartbeat calls. Managers that do not know the
key, such as Docker Engine, ignore it and detect the shutdown by missed heartbeats.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Any, Final

_KEY: Final = "swarmd-shutdown"
RESTART: Final = ("swarmd-restart", "true")
"""The metadata entry of the last heartbeat of an agent whose tasks keep running."""
RESTART_SECONDS: Final = 90.0
"""How long such an agent has to return before its node is down."""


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


def announces_restart(metadata: Iterable[Any] | None) -> bool:
    """Return whether a call announces that the agent stops and leaves its tasks running."""
    return any((key, value) == RESTART for key, value in metadata or ())
