"""The state of one run of a task in supervisord, and the table that maps an event to an action.

    NEW ─▶ STARTING ─▶ RUNNING ─▶ STOP_COMMAND ─▶ SIGNALLED ─▶ KILLED ─▶ EXITED ─▶ ENDED

A run only moves forward, and may skip any phase. Its main process can exit in any phase, but the
run has exited only when its other processes are gone too.
"""

import enum
import math
from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Final, NamedTuple, Self

KILL_TIMEOUT: Final = 2.0  # Only a stuck process, or another user's, takes longer.
# The end of the grace period is reserved for the stop signal, in case the stop command hangs.
_SIGNAL_SHARE: Final = 0.2
_MAX_SIGNAL_SECONDS: Final = 10.0


class Phase(enum.IntEnum):
    NEW = enum.auto()
    STARTING = enum.auto()
    RUNNING = enum.auto()
    STOP_COMMAND = enum.auto()
    SIGNALLED = enum.auto()
    KILLED = enum.auto()
    EXITED = enum.auto()
    ENDED = enum.auto()
    """Its output is written and its files are released, so the agent may replace it."""


class Event(enum.Enum):
    READY = enum.auto()
    """The exec has finished, and the program has sent READY=1 if it has to."""
    STOP = enum.auto()
    KILL = enum.auto()
    COMMAND_ENDED = enum.auto()
    DEADLINE = enum.auto()
    MAIN_EXITED = enum.auto()
    CHILDREN_REMAIN = enum.auto()
    ALL_EXITED = enum.auto()


class Action(enum.Enum):
    REPORT_RUNNING = enum.auto()
    RUN_STOP_COMMAND = enum.auto()
    CANCEL_STOP_COMMAND = enum.auto()
    SIGNAL = enum.auto()
    FOLLOW_CHILDREN = enum.auto()
    STOP_CHILDREN = enum.auto()
    KILL = enum.auto()
    KILL_OVERDUE = enum.auto()
    KILL_AGAIN = enum.auto()
    FINALIZE = enum.auto()


@dataclass(frozen=True, slots=True)
class Run:
    """Everything that the action for an event depends on."""

    grace_seconds: float
    has_stop_command: bool = False
    stops_with_kill: bool = False
    """Whether its stop signal is SIGKILL."""
    phase: Phase = Phase.NEW
    reaped_pid: int = 0
    """The PID that the main process had, once it has exited."""
    kill_at: float = math.inf
    """A monotonic time, unlike Supervisor's own deadline."""

    @property
    def deadline(self) -> float:
        """The time of the next DEADLINE event."""
        if self.phase is Phase.STOP_COMMAND:
            return self.kill_at - min(self.grace_seconds * _SIGNAL_SHARE, _MAX_SIGNAL_SECONDS)
        return self.kill_at

    def enter(self, phase: Phase, now: float) -> Self:
        """Move to a phase. The stop command and the stop signal share one grace period."""
        kill_at = math.inf
        if phase in _GRACEFUL:
            kill_at = min(self.kill_at, now + self.grace_seconds)
        elif phase is Phase.KILLED:
            kill_at = now + KILL_TIMEOUT
        return replace(self, phase=phase, kill_at=kill_at)


class Rule(NamedTuple):
    """A row of the transition table."""

    event: Event
    phases: tuple[Phase, ...]
    action: Action
    applies: Callable[[Run], bool] = lambda _: True


_UP: Final = (Phase.STARTING, Phase.RUNNING)
_GRACEFUL: Final = (Phase.STOP_COMMAND, Phase.SIGNALLED)
_LIVE: Final = (*_UP, *_GRACEFUL, Phase.KILLED)

RULES: Final = (
    Rule(Event.READY, (Phase.STARTING,), Action.REPORT_RUNNING),
    # As in systemd, a program that never became ready gets only the signal.
    Rule(Event.STOP, (Phase.RUNNING,), Action.RUN_STOP_COMMAND, lambda run: run.has_stop_command),
    Rule(Event.STOP, _UP, Action.KILL, lambda run: run.stops_with_kill),
    Rule(Event.STOP, _UP, Action.SIGNAL),
    Rule(Event.KILL, _LIVE, Action.KILL),
    Rule(Event.COMMAND_ENDED, (Phase.STOP_COMMAND,), Action.SIGNAL),
    Rule(Event.DEADLINE, (Phase.STOP_COMMAND,), Action.CANCEL_STOP_COMMAND),
    Rule(Event.DEADLINE, (Phase.SIGNALLED,), Action.KILL_OVERDUE),
    Rule(Event.DEADLINE, (Phase.KILLED,), Action.KILL_AGAIN),
    # During a stop command, the children are left alone until it has ended.
    Rule(Event.MAIN_EXITED, (*_UP, Phase.SIGNALLED), Action.FOLLOW_CHILDREN),
    Rule(Event.MAIN_EXITED, (Phase.KILLED,), Action.FINALIZE),
    Rule(Event.CHILDREN_REMAIN, _UP, Action.STOP_CHILDREN),
    Rule(Event.ALL_EXITED, _LIVE, Action.FINALIZE),
)
"""The first rule that applies decides. If none does, the event is ignored."""

NEXT_PHASES: Final = {
    Action.REPORT_RUNNING: Phase.RUNNING,
    Action.RUN_STOP_COMMAND: Phase.STOP_COMMAND,
    Action.CANCEL_STOP_COMMAND: Phase.SIGNALLED,
    Action.SIGNAL: Phase.SIGNALLED,
    Action.STOP_CHILDREN: Phase.SIGNALLED,
    Action.KILL: Phase.KILLED,
    Action.KILL_OVERDUE: Phase.KILLED,
    Action.KILL_AGAIN: Phase.KILLED,
    Action.FINALIZE: Phase.EXITED,
}


def next_step(run: Run, event: Event, now: float) -> tuple[Run, Action | None]:
    """Return the state after an event, and the action that it requires, if any."""
    for rule in RULES:
        if rule.event is event and run.phase in rule.phases and rule.applies(run):
            return run.enter(NEXT_PHASES.get(rule.action, run.phase), now), rule.action
    return run, None
