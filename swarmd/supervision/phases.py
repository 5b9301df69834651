"""The state machine of a subprocess, using supervisord's state names.

    STOPPED ─▶ STARTING ─▶ RUNNING ─▶ STOPPING ─▶ STOPPED
                  │ ▲         │
                  ▼ │         │
                BACKOFF ◀─────┘        FATAL: too many exits      EXITED: permanent error

A subprocess becomes RUNNING when it sends Ready. Transitions that are not listed are invalid.
"""

import enum
from collections.abc import Mapping
from typing import Final


class Phase(enum.StrEnum):
    STOPPED = "STOPPED"
    STARTING = "STARTING"
    RUNNING = "RUNNING"
    BACKOFF = "BACKOFF"
    STOPPING = "STOPPING"
    EXITED = "EXITED"
    FATAL = "FATAL"


class Event(enum.Enum):
    SPAWNED = enum.auto()  # a start was initiated
    READY = enum.auto()  # the subprocess sent Ready
    EXITED = enum.auto()  # it exited or could not be spawned
    REFUSED = enum.auto()  # it exited with an error that a restart cannot fix
    GAVE_UP = enum.auto()  # it exited too many times
    STOP = enum.auto()  # a stop was requested


class InvalidTransitionError(AssertionError):
    """A programming error: the event is not valid in this phase."""

    def __init__(self, phase: enum.Enum, event: enum.Enum) -> None:
        super().__init__(f"{event.name} is not valid in {phase.name}")


TRANSITIONS: Final[Mapping[Phase, Mapping[Event, Phase]]] = {
    Phase.STOPPED: {Event.SPAWNED: Phase.STARTING},
    Phase.STARTING: {
        Event.READY: Phase.RUNNING,
        Event.EXITED: Phase.BACKOFF,
        Event.REFUSED: Phase.EXITED,
        Event.STOP: Phase.STOPPING,
    },
    Phase.RUNNING: {
        Event.READY: Phase.RUNNING,  # Ready may be repeated
        Event.EXITED: Phase.BACKOFF,
        Event.REFUSED: Phase.EXITED,
        Event.STOP: Phase.STOPPING,
    },
    Phase.BACKOFF: {
        Event.SPAWNED: Phase.STARTING,
        Event.GAVE_UP: Phase.FATAL,
        Event.STOP: Phase.STOPPED,
    },
    Phase.STOPPING: {
        Event.READY: Phase.STOPPING,  # may race with the stop request
        Event.EXITED: Phase.STOPPED,
        Event.REFUSED: Phase.STOPPED,  # may race with the stop request
    },
    Phase.EXITED: {},
    Phase.FATAL: {},
}


def next_phase(phase: Phase, event: Event) -> Phase:
    """Return the phase after an event, or raise InvalidTransitionError."""
    if event not in TRANSITIONS[phase]:
        raise InvalidTransitionError(phase, event)
    return TRANSITIONS[phase][event]
