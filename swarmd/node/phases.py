"""The node's state machine. Transitions that are not listed are invalid.

    NEW ─▶ STARTING ─▶ READY
               │         │
               ▼         ▼
               STOPPING ──▶ CLOSED

The node stays READY if a subprocess exits, because its supervisor restarts it.
"""

import enum
from collections.abc import Mapping
from typing import Final

from swarmd.supervision.phases import InvalidTransitionError


class NodePhase(enum.StrEnum):
    NEW = "new"
    STARTING = "starting"
    READY = "ready"
    STOPPING = "stopping"
    CLOSED = "stopped"


class NodeEvent(enum.Enum):
    START = enum.auto()
    READY = enum.auto()  # all required subprocesses are running
    STOP = enum.auto()  # a stop was requested
    FAIL = enum.auto()  # a subprocess failed permanently
    END = enum.auto()  # all subprocesses have exited


TRANSITIONS: Final[Mapping[NodePhase, Mapping[NodeEvent, NodePhase]]] = {
    NodePhase.NEW: {NodeEvent.START: NodePhase.STARTING},
    NodePhase.STARTING: {
        NodeEvent.READY: NodePhase.READY,
        NodeEvent.STOP: NodePhase.STOPPING,
        NodeEvent.FAIL: NodePhase.STOPPING,
    },
    NodePhase.READY: {
        NodeEvent.STOP: NodePhase.STOPPING,
        NodeEvent.FAIL: NodePhase.STOPPING,
    },
    NodePhase.STOPPING: {
        NodeEvent.STOP: NodePhase.STOPPING,  # stopping is idempotent
        NodeEvent.FAIL: NodePhase.STOPPING,
        NodeEvent.END: NodePhase.CLOSED,
    },
    NodePhase.CLOSED: {},
}


def next_phase(phase: NodePhase, event: NodeEvent) -> NodePhase:
    """Return the phase after an event, or raise InvalidTransitionError."""
    if event not in TRANSITIONS[phase]:
        raise InvalidTransitionError(phase, event)
    return TRANSITIONS[phase][event]
