"""When a service is held because its tasks die everywhere in the same way (pure).

             tripped               hold ran               ran long enough
    CLOSED ──────────▶ OPEN ────────────────▶ PROBING ─────────────────────▶ CLOSED
                        ▲ │                     │ │
                        │ └─ runs well, let go ─│─┴─ let go ──▶ CLOSED
                        └────── probe died ─────┘

It trips when at least TRIES tasks of one version of the spec died one after another, soon after
their start and in the same way, in as many slots as `needed` says, while none of them runs that
has outlived them. The hold begins short and doubles, so that a service which fails for a passing
reason is back soon. Off for jobs, for a policy that restarts nothing or counts its attempts, and
for a service with the label swarmd.breaker=off.
"""

import re
from collections import deque
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from enum import Enum, auto
from random import Random
from typing import Final

from swarmd import api
from swarmd.api import defaults, options, restarts, services, tasks
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.backoff import Backoff
from workers.manager.orchestrators import restart_policy

FAILURE_THRESHOLD: Final = 5
WINDOW_SECONDS: Final = 900.0  # the tries have to fall within this time
FIRST_HOLD_SECONDS: Final = 20.0
# A task that runs this long, and twice as long as the failed ones, proves the service.
PROOF_SECONDS: Final = 5.0
_FEW: Final = 3
_SHARE: Final = 10  # one slot in ten has to fail, where there are many
_VARYING: Final = re.compile(r"[0-9a-z]{12,}|\d+")  # ids, ports, addresses in an error
_FAILED: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})

State = Breaker.State
SlotKey = int | str


class Event(Enum):
    """What moves a breaker."""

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
    """The state that follows; an AssertionError for a move that is impossible."""
    assert event in TRANSITIONS[state], (
        f"a breaker that is {State.Name(state)} cannot be {event.name}"
    )
    return TRANSITIONS[state][event]


@dataclass(frozen=True, slots=True)
class Failure:
    """A task that failed soon after its start."""

    slot: SlotKey
    node_id: str
    signature: str  # deaths of one way are alike
    at: float
    uptime: float


@dataclass(slots=True)
class Streak:
    """The deaths of late, all alike, of one version of a service's spec."""

    spec_version: int
    signature: str = ""
    count: int = 0
    longest_seconds: float = 0.0
    slots: set[SlotKey] = field(default_factory=set)
    nodes: set[str] = field(default_factory=set)
    _times: deque[float] = field(default_factory=lambda: deque(maxlen=FAILURE_THRESHOLD))

    def add(self, death: Failure) -> None:
        """One more; one of another way begins anew."""
        if death.signature != self.signature:
            self.reset()
            self.signature = death.signature
        self.count += 1
        self.longest_seconds = max(self.longest_seconds, death.uptime)
        self.slots.add(death.slot)
        self.nodes.add(death.node_id)
        self._times.append(death.at)

    def reset(self) -> None:
        """A task ran well."""
        self.signature, self.count, self.longest_seconds = "", 0, 0.0
        self.slots.clear()
        self.nodes.clear()
        self._times.clear()

    @property
    def reached_threshold(self) -> bool:
        """Worth a look at all of the service's tasks."""
        return (
            len(self._times) == FAILURE_THRESHOLD
            and self._times[-1] - self._times[0] <= WINDOW_SECONDS
        )

    def should_trip(self, slot_count: int, oldest_seconds: float) -> bool:
        """Whether tasks fail in enough of `places` slots, and none has run for long."""
        everywhere = len(self.slots) >= min_failing_slots(slot_count)
        return self.reached_threshold and everywhere and oldest_seconds <= self.longest_seconds

    @property
    def proof_seconds(self) -> float:
        """How long a task has to run to count as well."""
        return min(restarts.STABLE_SECONDS, max(PROOF_SECONDS, 2 * self.longest_seconds))


def min_failing_slots(places: int) -> int:
    """The number of slots, out of `places`, in which tasks have to fail."""
    return min(places, max(_FEW, places // _SHARE))


def is_exempt(service: api.Service) -> bool:
    """Whether the spec limits restarts itself, or turns the breaker off."""
    spec = service.spec.task
    return (
        services.is_job(service)
        or defaults.restart_condition(spec) == api.RestartPolicy.RestartCondition.NONE
        or spec.restart.max_attempts > 0
        or not options.of_service(service.spec).breaker
    )


def counts_as_failure(task: api.Task, service: api.Service) -> bool:
    """Whether the agent reported a failure of the current spec that no update has to judge.

    What died with its host or its engine does not count: neither is a fault of the service.
    """
    return (
        task.status.state in _FAILED
        and not tasks.is_excused(task)
        and task.status.HasField("applied_at")
        and task.spec_version.index == service.spec_version.index
        and not services.update_under_way(service)
        and not is_exempt(service)
    )


def early_failure(task: api.Task, service: api.Service) -> Failure | None:
    """The death of a task that `counts`; None where it ran well before."""
    lived = tasks.lived_seconds(task)
    if restarts.was_stable(task, lived, restart_policy.read_restart(task).delay_seconds):
        return None
    way = failure_signature(task.status)
    return Failure(slot_key(task, service), task.node_id, way, tasks.since(task), lived)


def slot_key(task: api.Task, service: api.Service) -> SlotKey:
    return task.node_id if services.is_per_node(service) else task.slot


def failure_signature(status: api.TaskStatus) -> str:
    """How it died, in words that are the same for deaths that are alike."""
    if status.container.exit_code:
        return f"exit code {status.container.exit_code}"
    return _VARYING.sub("…", " ".join(status.err.split()))[:200] or "no reason given"


def rebuild_streak(service: api.Service, found: Iterable[api.Task]) -> Streak:
    """The streak as these tasks, what is kept of the past, tell it: for a new leader."""
    streak = Streak(service.spec_version.index)
    for task in sorted((one for one in found if counts_as_failure(one, service)), key=tasks.since):
        record_failure(streak, task, service)
    return streak


def record_failure(streak: Streak, task: api.Task, service: api.Service) -> None:
    """Count a task that `counts`."""
    death = early_failure(task, service)
    if death is None:
        streak.reset()
    else:
        streak.add(death)


def hold_seconds(times_opened: int, random: Random) -> float:
    """How long it stays open when it was opened so often in a row."""
    backoff = Backoff(FIRST_HOLD_SECONDS, restarts.MAX_BACKOFF_SECONDS, random)
    backoff.failures = times_opened - 1
    return backoff.next()
