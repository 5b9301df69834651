"""The next slots of an update, and when it pauses, rolls back or is complete (pure).

A slot is dirty until a task of the new spec was put into it; under way until that task runs or
has ended; then it has arrived, and after the delay makes room for the next. All of this is read
from the tasks, so a rollout can be made anew at any time: by another leader, or after a change.

    dirty ──replace──▶ under way ──runs or ended──▶ arrived ──delay──▶ the next dirty one's turn

Where the service says nothing of its updates, the first batch is watched for the monitor period
before the others follow: a bad version costs one task then, and the rest goes as fast as ever.

Its tasks' failures count while they are under way and, after they ran, in a monitor period or
until the delay is over.
MOVES has the whole of the update status; out of a state that is not in it, only the user leads.
"""

import ctypes
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final

from swarmd import api
from swarmd.api import defaults, labels, services, tasks, times
from workers.manager.orchestrators import restart_policy
from workers.manager.orchestrators.new_task import belongs_to_update
from workers.manager.orchestrators.slots import Slot
from workers.manager.placement.dirty import is_dirty

Key = int | str  # a slot by its number, or by its node
NodeLookup = Callable[[str], api.Node | None]
UpdateState = api.UpdateStatus.UpdateState
Action = api.UpdateConfig.FailureAction


class Event(Enum):
    """What moves an update's status."""

    STARTED = auto()
    DONE = auto()
    FAILED = auto()
    ROLLBACK_REQUIRED = auto()  # its spec says to roll it back


TRANSITIONS: Final[Mapping[UpdateState.ValueType, Mapping[Event, UpdateState.ValueType]]] = {
    UpdateState.UNKNOWN: {
        Event.STARTED: UpdateState.UPDATING,
        Event.FAILED: UpdateState.PAUSED,
        Event.ROLLBACK_REQUIRED: UpdateState.ROLLBACK_STARTED,
    },
    UpdateState.UPDATING: {
        Event.DONE: UpdateState.COMPLETED,
        Event.FAILED: UpdateState.PAUSED,
        Event.ROLLBACK_REQUIRED: UpdateState.ROLLBACK_STARTED,
    },
    UpdateState.ROLLBACK_STARTED: {
        Event.DONE: UpdateState.ROLLBACK_COMPLETED,
        Event.FAILED: UpdateState.ROLLBACK_PAUSED,
        Event.ROLLBACK_REQUIRED: UpdateState.ROLLBACK_PAUSED,  # a rollback is never rolled back
    },
}
_WORDS: Final = {
    UpdateState.UPDATING: "update in progress",
    UpdateState.COMPLETED: "update completed",
    UpdateState.PAUSED: "update paused",
    UpdateState.ROLLBACK_STARTED: "update rolled back",
    UpdateState.ROLLBACK_COMPLETED: "rollback completed",
    UpdateState.ROLLBACK_PAUSED: "rollback paused",
}
_FAILURES: Final = frozenset({api.TaskState.FAILED, api.TaskState.REJECTED})


@dataclass(frozen=True, slots=True)
class Verdict:
    """What the service's update status is to become."""

    state: UpdateState.ValueType
    message: str

    @property
    def rolls_back(self) -> bool:
        """The service gets its previous spec back as well."""
        return self.state == UpdateState.ROLLBACK_STARTED


@dataclass(slots=True)
class Step:
    """What to do now; each slot is the list of the tasks that the decision rests on."""

    replace: list[Slot] = field(default_factory=list)
    shut_down: list[api.Task] = field(default_factory=list)
    verdict: Verdict | None = None
    wake_at: float | None = None  # look again then, if nothing happens before


class Rollout:
    """One update or rollback of one service, at its present version and update status.

    What happened before `heard_since` may not have been told yet: the leader is new.
    """

    def __init__(
        self, service: api.Service, before: "Rollout | None" = None, observing_since: float = 0.0
    ) -> None:
        self.service = service
        self._heard_since = observing_since
        self._config = active_config(service)
        self._delay = times.seconds(self._config.delay)
        self._monitor = defaults.monitor(self._config)
        # A task that fails before the next one's turn counts, however short the monitor period is.
        self._counts_seconds = max(self._monitor, self._delay)
        self._dirty: dict[Key, Slot] = {}
        self._surplus: dict[Key, Slot] = {}
        self._under_way: set[Key] = set()
        self._node_of: NodeLookup = lambda _: None
        self._arrived: dict[Key, float] = {}
        # The tasks as they ran, which they no longer tell once they ended; None: not yet.
        self.last_running: dict[str, api.Task | None] = (
            {} if before is None else before.last_running
        )
        # Slots whose last task had ended with 0 when their turn came; it is forgotten soon.
        self.completed_slots: set[Key] = set() if before is None else before.completed_slots
        self._failed: dict[str, None] = {}  # in the order in which they failed

    def observe(self, key: Key, slot: Sequence[api.Task], node_of: NodeLookup) -> None:
        """Take note of the slot as it is now; all of its tasks, or none when it is gone."""
        self._forget(key)
        self._node_of = node_of
        made = [task for task in slot if belongs_to_update(task, self.service)]
        for task in made:
            self._see_made(key, task, slot)
        filling = restart_policy.occupants(slot, self.service)
        clean = [task for task in filling if not self._is_dirty(task, node_of)]
        # A slot whose new task failed gets no second turn.
        needs_turn = bool(filling) and not clean and all(map(_was_cancelled, made))
        if made and not needs_turn:
            self._place(key, max(made, key=tasks.created))
        if needs_turn:
            self._dirty[key] = filling
            ended_well = all(one.status.state == api.TaskState.COMPLETE for one in filling)
            (self.completed_slots.add if ended_well else self.completed_slots.discard)(key)
        elif clean and len(filling) > 1:
            self._see_surplus(key, filling, clean)

    def step(self, now: float) -> Step:
        """What is to be done now."""
        # A clock that was set back makes nothing wait for longer than it was to be watched.
        self._arrived = {key: min(since, now) for key, since in self._arrived.items()}
        self._heard_since = min(self._heard_since, now)
        step = Step(shut_down=[task for slot in self._surplus.values() for task in slot])
        if services.update_paused(self.service):
            return step
        step.verdict = self._judge()
        if step.verdict is None and self._dirty:
            self._choose(step, now)
        elif step.verdict is None and not self._under_way and not self._surplus:
            self._complete(step, now)
        return step

    @property
    def is_finished(self) -> bool:
        """Whether nothing is left to do until the service or its slots change."""
        if self._surplus or self._under_way:
            return False
        if services.update_paused(self.service):
            return True
        return not self._dirty and not services.update_under_way(self.service)

    def _forget(self, key: Key) -> None:
        self._dirty.pop(key, None)
        self._surplus.pop(key, None)
        self._under_way.discard(key)
        self._arrived.pop(key, None)

    def _is_dirty(self, task: api.Task, node_of: NodeLookup) -> bool:
        return is_dirty(self.service, task, node_of(task.node_id))

    def _see_made(self, key: Key, task: api.Task, slot: Sequence[api.Task]) -> None:
        if tasks.is_running(task):
            self.last_running[task.id] = task
        elif not tasks.is_terminal(task):
            self.last_running[task.id] = None
        elif self._has_failed(key, task, slot) and self._ended_soon(task):
            self._failed[task.id] = None

    def _has_failed(self, key: Key, task: api.Task, slot: Sequence[api.Task]) -> bool:
        """Whether the task ended unexpectedly; one that ended well and need not restart did not.

        So did what has only so many attempts, if it ended well before the update too.
        """
        if task.status.state == api.TaskState.COMPLETE:
            ends = task.spec.restart.max_attempts and key in self.completed_slots
            return not ends and restart_policy.should_restart(task, slot)
        return task.status.state in _FAILURES and not tasks.is_excused(task)

    def _ended_soon(self, task: api.Task) -> bool:
        if task.id not in self.last_running:
            # Of one that we never saw alive only its creation is known: the leader changed.
            return tasks.since(task) - tasks.created(task) <= self._counts_seconds
        ran = self.last_running[task.id]
        return ran is None or _seconds_between(ran, task) <= self._counts_seconds

    def _place(self, key: Key, made: api.Task) -> None:
        if made.status.state >= api.TaskState.RUNNING and not tasks.was_skipped(made):
            self._arrived[key] = tasks.since(self.last_running.get(made.id) or made)
        elif tasks.is_wanted(made):
            self._under_way.add(key)
        else:
            self._arrived[key] = 0.0  # given up before it ran: the slot is free again

    def _see_surplus(self, key: Key, filling: Slot, clean: Slot) -> None:
        kept = max(clean, key=lambda task: (tasks.is_running(task), task.desired_state))
        replaced_id = kept.annotations.labels.get(labels.REPLACES)
        if not tasks.is_running(kept) and any(task.id == replaced_id for task in filling):
            return  # DelayedStarts stops the old task once this one is prepared
        if tasks.is_running(kept) or not _starts_first(self._config):
            self._surplus[key] = [task for task in filling if task is not kept]
        else:
            # It may be a restart's, not the update's own: the old one goes once this one runs.
            self._arrived.pop(key, None)
            self._under_way.add(key)

    def _judge(self) -> Verdict | None:
        involved = len(self._dirty.keys() | self._under_way | self._arrived.keys())
        action = self._config.failure_action
        if action == Action.CONTINUE or not self._failed or services.update_ended(self.service):
            return None
        if not _exceeds(len(self._failed), involved, self._config.max_failure_ratio):
            return None
        return _after_failure(self.service, action, next(reversed(self._failed)))

    def _choose(self, step: Step, now: float) -> None:
        if not self.service.HasField("update_status"):
            step.verdict = _verdict(self.service, Event.STARTED)
        free_at = sorted(since + self._delay for since in self._arrived.values())
        resting = [moment for moment in free_at if moment > now]
        watched = self._first_watched_until()
        if watched > now:
            step.wake_at = watched
            step.verdict = step.verdict or self._say(self._watching())
            return
        if services.WATCHING in self.service.update_status.message:
            step.verdict = step.verdict or self._say(_WORDS[UpdateState.UPDATING])
        allowed = self._config.parallelism or len(self._dirty) + len(self._arrived)
        room = allowed - len(self._under_way) - len(resting)
        step.replace = list(self._dirty.values())[: max(0, room)]
        if resting and len(step.replace) < len(self._dirty):
            step.wake_at = resting[0]

    def _first_watched_until(self) -> float:
        """0 where nothing of the update runs yet, or its spec says how it is to go on."""
        spoken = self.service.spec.HasField("update") or services.rolling_back(self.service)
        ran = [since for since in self._arrived.values() if since]
        return 0.0 if spoken or not ran else min(ran) + self._monitor

    def _watching(self) -> str:
        _, first = min((since, key) for key, since in self._arrived.items() if since)
        name = self.service.spec.annotations.name
        node = self._node_of(first) if isinstance(first, str) else None
        what = f"{name}.{first}" if node is None else f"{name} on {node.description.hostname}"
        return f"{_WORDS[UpdateState.UPDATING]}{services.WATCHING}{what} for {self._monitor:g} s"

    def _say(self, message: str) -> Verdict | None:
        """The update goes on, and says this of itself from now on."""
        status = self.service.update_status
        if status.state != UpdateState.UPDATING or status.message == message:
            return None
        return Verdict(UpdateState.UPDATING, message)

    def _complete(self, step: Step, now: float) -> None:
        if not services.update_under_way(self.service):
            return
        last = max(self._arrived.values(), default=None)
        done_at = 0.0 if last is None else max(last, self._heard_since) + self._monitor
        if done_at > now:
            step.wake_at = done_at
        else:
            step.verdict = _verdict(self.service, Event.DONE)


def active_config(service: api.Service) -> api.UpdateConfig:
    """How the update that goes on is to go on: a rollback has a config of its own."""
    spec = service.spec
    if services.rolling_back(service):
        return spec.rollback if spec.HasField("rollback") else defaults.update_config()
    return spec.update if spec.HasField("update") else defaults.update_config()


def starts_first(service: api.Service) -> bool:
    """The new task runs before the old one stops."""
    return _starts_first(active_config(service))


def sort_keys(keys: Iterable[Key]) -> list[Key]:
    """Slots by number, or nodes by id, so that an update goes the same way each time."""
    return sorted(keys, key=lambda key: (isinstance(key, str), key))


def _was_cancelled(task: api.Task) -> bool:
    """Return whether the task was stopped, as by a drain, instead of exiting or being rejected."""
    exited = task.status.state in _FAILURES or task.status.state == api.TaskState.COMPLETE
    return not tasks.is_wanted(task) and not exited


def _starts_first(config: api.UpdateConfig) -> bool:
    return config.order == api.UpdateConfig.UpdateOrder.START_FIRST


def _seconds_between(ran: api.Task, ended: api.Task) -> float:
    """How long the task ran, by its host's clock or the manager's, which may hear of it late."""
    heard = tasks.since(ended) - tasks.since(ran)
    own = times.seconds(ended.status.timestamp) - times.seconds(ran.status.timestamp)
    return min(heard, own) if own > 0 else heard  # a host's clock can be set back


def _exceeds(failed: int, involved: int, ratio: float) -> bool:
    # The ratio came as 32 bits. In 64, seven failures of ten would exceed an allowed 0.7.
    return ctypes.c_float(failed / max(1, involved)).value > ratio


def _after_failure(service: api.Service, action: Action.ValueType, task_id: str) -> Verdict:
    reason = f" due to failure or early termination of task {task_id}"
    if action != Action.ROLLBACK:
        return _verdict(service, Event.FAILED, reason)
    if services.rolling_back(service) or service.HasField("previous_spec"):
        return _verdict(service, Event.ROLLBACK_REQUIRED, reason)
    return _verdict(service, Event.FAILED, f"{reason}: no spec to roll back to")


def _verdict(service: api.Service, event: Event, reason: str = "") -> Verdict:
    state = TRANSITIONS[service.update_status.state][event]
    return Verdict(state, _WORDS[state] + reason)
