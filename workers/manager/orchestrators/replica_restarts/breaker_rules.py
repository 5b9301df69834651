"""Rules for the circuit breaker, which suspends a service whose tasks all fail the same way.

The breaker opens after FAILURE_THRESHOLD consecutive early failures with the same signature and
spec version, if they affect `min_failing_slots` slots and no running task has outlived them. When
the hold period expires, one task is started as a probe. The breaker closes if the probe keeps
running and reopens otherwise. TRANSITIONS defines the state machine.

The hold period starts short and doubles, so a service recovers quickly from a transient failure.
The breaker is disabled for jobs, for restart policies that never restart or have a maximum number
of attempts, and by the label `swarmd.breaker=off`.
"""

import re
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.task_labels import TaskLabel
from swarmd.common.backoff import Backoff
from swarmd.rules import defaults
from swarmd.rules.lifecycle import task_restarts
from swarmd.rules.settings import options
from workers.manager.common.slots import Key, key

FAILURE_THRESHOLD: Final = 5
WINDOW_SECONDS: Final = 900.0  # the failures must fall within this window
FIRST_HOLD_SECONDS: Final = 20.0
_MIN_FAILING_SLOTS: Final = 3
_SLOTS_PER_FAILURE: Final = 10  # in a large service, one slot in ten must fail
_VARYING: Final = re.compile(r"[0-9a-z]{12,}|\d+")  # IDs, ports and addresses in an error
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})

State = Breaker.State


class Event(Enum):
    """An input to the circuit breaker's state machine."""

    TRIPPED = auto()
    HOLD_EXPIRED = auto()
    PROBE_FAILED = auto()
    RECOVERED = auto()
    RESET = auto()


TRANSITIONS: Final[Mapping[State.ValueType, Mapping[Event, State.ValueType]]] = {
    State.CLOSED: {Event.TRIPPED: State.OPEN},
    State.OPEN: {
        Event.HOLD_EXPIRED: State.PROBING,
        Event.RECOVERED: State.CLOSED,
        Event.RESET: State.CLOSED,
    },
    State.PROBING: {
        Event.PROBE_FAILED: State.OPEN,
        Event.RECOVERED: State.CLOSED,
        Event.RESET: State.CLOSED,
    },
}


def next_state(state: State.ValueType, event: Event) -> State.ValueType:
    """Return the state after an event. An invalid transition raises AssertionError."""
    assert event in TRANSITIONS[state], f"invalid event {event.name} in state {State.Name(state)}"
    return TRANSITIONS[state][event]


@dataclass(frozen=True, slots=True)
class Failure:
    """A task that failed soon after its start."""

    slot: Key
    node_id: str
    signature: str  # see failure_signature
    at: float
    uptime: float


@dataclass(slots=True)
class Streak:
    """Consecutive failures with the same signature, for one spec version of a service."""

    spec_version: int
    signature: str = ""
    count: int = 0
    longest_seconds: float = 0.0
    slots: set[Key] = field(default_factory=set)
    nodes: set[str] = field(default_factory=set)
    _times: deque[float] = field(default_factory=lambda: deque(maxlen=FAILURE_THRESHOLD))

    def add(self, failure: Failure) -> None:
        """Add a failure. A different signature starts a new streak."""
        if failure.signature != self.signature:
            self.reset()
            self.signature = failure.signature
        self.count += 1
        self.longest_seconds = max(self.longest_seconds, failure.uptime)
        self.slots.add(failure.slot)
        self.nodes.add(failure.node_id)
        self._times.append(failure.at)

    def reset(self) -> None:
        """Discard all recorded failures."""
        self.signature, self.count, self.longest_seconds = "", 0, 0.0
        self.slots.clear()
        self.nodes.clear()
        self._times.clear()

    @property
    def reached_threshold(self) -> bool:
        """Whether enough failures occurred within the window."""
        return (
            len(self._times) == FAILURE_THRESHOLD
            and self._times[-1] - self._times[0] <= WINDOW_SECONDS
        )

    def should_trip(self, slot_count: int, oldest_seconds: float) -> bool:
        """Return whether enough slots are failing and no running task has outlived the failures."""
        is_widespread = len(self.slots) >= min_failing_slots(slot_count)
        return self.reached_threshold and is_widespread and oldest_seconds <= self.longest_seconds

    @property
    def proof_seconds(self) -> float:
        """The uptime after which a task shows that the service has recovered."""
        return task_restarts.proof_seconds(self.longest_seconds)


def min_failing_slots(slot_count: int) -> int:
    """Return how many slots must fail before the circuit breaker opens."""
    return min(slot_count, max(_MIN_FAILING_SLOTS, slot_count // _SLOTS_PER_FAILURE))


def is_exempt(service: api.Service) -> bool:
    """Return whether the spec limits restarts itself or disables the circuit breaker."""
    spec = service.spec.task
    return (
        services.is_job(service)
        or defaults.restart_condition(spec) == api.RestartPolicy.RestartCondition.NONE
        or spec.restart.max_attempts > 0
        or not options.of_service(service.spec).breaker
    )


def counts_as_failure(task: api.Task, service: api.Service) -> bool:
    """Return whether an agent reported a failure of the current spec outside an update.

    Tasks that were lost with their host or engine do not count, because the service is not at
    fault. Nor do those of a replica that has started over since.
    """
    return (
        task.status.state in _FAILED
        and not TaskLabel.SUPERSEDED.read(task)
        and not tasks.is_excused(task)
        and task.status.HasField("applied_at")
        and task.spec_version.index == service.spec_version.index
        and not services.update_in_progress(service)
        and not is_exempt(service)
    )


def early_failure(task: api.Task, service: api.Service) -> Failure | None:
    """Return the Failure for a failed task, or None if the task had been stable."""
    uptime = tasks.uptime_seconds(task)
    if task_restarts.was_stable(task, uptime, TaskLabel.RESTART_DELAY.read(task)):
        return None
    signature = failure_signature(task.status)
    return Failure(key(service, task), task.node_id, signature, tasks.since(task), uptime)


def failure_signature(status: api.TaskStatus) -> str:
    """Describe a failure without the details that vary between tasks."""
    if status.container.exit_code:
        return f"exit code {status.container.exit_code}"
    return _VARYING.sub("…", " ".join(status.err.split()))[:200] or "no reason given"


def rebuild_streak(service: api.Service, history: Iterable[api.Task]) -> Streak:
    """Rebuild a streak from the task history after a leader change."""
    streak = Streak(service.spec_version.index)
    for task in sorted(
        (task for task in history if counts_as_failure(task, service)), key=tasks.since
    ):
        record_failure(streak, task, service)
    return streak


def record_failure(streak: Streak, task: api.Task, service: api.Service) -> None:
    """Extend the streak with an early failure, or reset it if the task had been stable."""
    failure = early_failure(task, service)
    if failure is None:
        streak.reset()
    else:
        streak.add(failure)


def hold_seconds(service: api.Service, times_opened: int, rng: Random) -> float:
    """Return the hold period of a breaker that has opened `times_opened` times in a row."""
    backoff = Backoff(FIRST_HOLD_SECONDS, task_restarts.max_delay(service), rng)
    backoff.failures = times_opened - 1
    return backoff.next()
