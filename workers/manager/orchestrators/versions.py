"""Decide which release a new task gets, and why.

Only `new_task` applies the result.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from enum import Enum, auto
from functools import cached_property
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import services, tasks, times
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.releases import canaries
from swarmd.rules.replicas import releases
from swarmd.rules.replicas.releases import has_release
from swarmd.store import ReadTx, by
from workers.manager.common.history import job_runs
from workers.manager.common.placement import causes, fit, unfinished_updates
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.orchestrators import start_order


class Purpose(Enum):
    """Why a task is created."""

    FILL = auto()
    """The replica has no task that should run."""
    RESTART = auto()
    UPDATE = auto()
    MOVE = auto()
    TRANSFER = auto()


class Reason(Enum):
    """Why a task gets its release."""

    CURRENT = "current"
    CANARY = "canary"
    PAUSED = "paused"
    MOVED = "moved"
    UNREACHED = "not reached"
    PENDING = "dependency pending"


@dataclass(frozen=True)
class Situation:
    """A task that has the service's spec and is not stored yet."""

    tx: ReadTx
    service: api.Service
    task: api.Task
    purpose: Purpose
    previous: api.Task | None = None

    @cached_property
    def outdated(self) -> api.Task | None:
        """The replica's previous task, if an update has to replace it."""
        old = self.previous
        return old if old and is_dirty(self.service, old, self.tx.nodes.get(old.node_id)) else None

    @property
    def resumes(self) -> bool:
        """Whether the task continues one that stopped with its node or engine."""
        old = self.previous
        if old is None or self.purpose not in (Purpose.FILL, Purpose.RESTART):
            return False
        return causes.was_lost(old, self.tx.nodes.get(old.node_id))

    @property
    def now(self) -> float:
        return times.seconds(self.task.status.timestamp)


class Choice(NamedTuple):
    """The service with the chosen spec and its version."""

    version: api.Service
    reason: Reason


def _of_task(task: api.Task) -> api.Service:
    endpoint = task.endpoint.spec if task.endpoint.HasField("spec") else None
    spec = api.ServiceSpec(annotations=task.service_annotations, task=task.spec, endpoint=endpoint)
    return api.Service(
        spec=spec, spec_version=task.spec_version if task.HasField("spec_version") else None
    )


def _own(case: Situation) -> api.Service | None:
    return _of_task(case.outdated) if case.outdated else None


def _if_usable(case: Situation, version: api.Service | None) -> api.Service | None:
    if version is None or not unfinished_updates.has_references(case.tx, version.spec.task):
        return None
    node = case.tx.nodes.get(case.task.node_id)
    return version if node is None or fit.satisfies(version.spec.task, node) else None


def _would_wait(case: Situation) -> bool:
    if case.purpose is Purpose.UPDATE or tasks.is_failure_hook(case.task):
        return False
    spec = _first(RULES[2:], case).version.spec
    trial = api.Task(
        spec=spec.task, service_annotations=spec.annotations, job_iteration=case.task.job_iteration
    )
    if case.previous:
        start_order.mark_start_reason(trial, case.previous, case.service)
    has_run = TaskLabel.START_REASON.is_set(trial)
    return not has_run and bool(start_order.blocking_dependencies(case.tx, case.service, trial))


def _is_moved(case: Situation) -> bool:
    old, new = case.previous, case.task
    if case.purpose is Purpose.TRANSFER and old:
        return old.spec.networks == new.spec.networks and old.endpoint.spec == new.endpoint.spec
    return case.purpose is Purpose.MOVE


def _is_paused(service: api.Service) -> bool:
    return services.update_paused(service) and not services.is_job(service)


def outlasts_failed_update(service: api.Service, task: api.Task) -> bool:
    """Return whether an outdated task keeps its release while the update is paused.

    As in Docker, a container does not, unless a stored deployment manages its service.
    A release that is rejected, for example because its files were deleted, is not kept.
    """
    return (
        _is_paused(service)
        and not canaries.is_healthy(service)
        and (tasks.is_host_process(task) or service.HasField("deployed_scale"))
        and (task.status.state != api.TaskState.REJECTED or tasks.was_skipped(task))
    )


def awaits_its_turn(service: api.Service, task: api.Task) -> bool:
    """Return whether an outdated task has the release that an update is or will be replacing."""
    update = canaries.as_update(service)
    has_ended = services.update_completed(update) or services.update_paused(update)
    return not (has_ended or services.is_job(service)) and has_release(
        task, stopping.started(service.previous_spec)
    )


def _update_waits(case: Situation) -> bool:
    old = case.outdated
    if old is None or services.is_job(case.service) or not start_order.is_proven(old):
        return False
    return not start_order.may_update(case.tx, case.service, [old])


def _is_added_during_pause(case: Situation) -> bool:
    return (
        case.purpose is Purpose.FILL
        and _is_paused(case.service)
        and not canaries.is_active(case.service)
    )


def _of_unreached(case: Situation) -> api.Service | None:
    tx, service = case.tx, case.service
    if models := _just_added(case) or unfinished_updates.outdated(tx, service):
        return _of_task(max(models, key=lambda task: (tasks.is_running(task), tasks.created(task))))
    # The previous spec of a paused rollback is the one that it was meant to undo.
    if services.rollback_ended(service) or not service.HasField("previous_spec"):
        return None
    if unfinished_updates.is_stable(tx, service, case.now):
        return None
    return api.Service(
        spec=stopping.started(service.previous_spec), spec_version=service.previous_spec_version
    )


def _of_run(case: Situation) -> api.Service | None:
    own = job_runs.list_tasks(case.tx, case.service)
    is_outdated = own and releases.is_outdated(own[0], case.service)
    return _if_usable(case, _of_task(own[0])) if is_outdated else None


def _just_added(case: Situation) -> list[api.Task]:
    """Return the replica in the preceding slot if the same scaling added it, to avoid a search."""
    slot = case.task.slot
    neighbors = case.tx.tasks.find(by.slot(case.service.id, slot - 1)) if slot else []
    return [
        other
        for other in filter(tasks.is_wanted, neighbors)
        if tasks.created(other) >= case.now
        and not (TaskLabel.RESTART_ATTEMPT.is_set(other) or TaskLabel.UPDATE.is_set(other))
    ]


class Source(NamedTuple):
    """Where a release comes from. `find` returns None if there is none that can run."""

    description: str
    find: Callable[[Situation], api.Service | None]


_OWN: Final = Source("That of its previous task", _own)


class Rule(NamedTuple):
    """A row of the table."""

    description: str
    applies: Callable[[Situation], object]
    source: Source
    reason: Reason


RULES: Final[tuple[Rule, ...]] = (
    Rule(
        "It belongs to a run of a scheduled job that has already started",
        lambda case: runs.is_scheduled(case.service) and not tasks.is_failure_hook(case.task),
        Source("That of the run", _of_run),
        Reason.UNREACHED,
    ),
    Rule(
        "The release from the rows below would wait for a migration",
        lambda case: dependencies.read(case.service.spec) and _would_wait(case),
        Source(
            "The last one that worked",
            lambda case: _if_usable(case, start_order.working_version(case.tx, case.service)),
        ),
        Reason.PENDING,
    ),
    Rule("The replica is moved, or restarted on its own", _is_moved, _OWN, Reason.MOVED),
    Rule(
        "Other replicas are canaries",
        lambda case: canaries.excludes(case.service, case.task),
        Source(
            "The one before the canary", lambda case: _own(case) or canaries.as_before(case.service)
        ),
        Reason.CANARY,
    ),
    Rule(
        "A paused update has not reached the replica, which is a host process or belongs to a"
        " stack from `swarmctl`",
        lambda case: case.outdated and outlasts_failed_update(case.service, case.outdated),
        _OWN,
        Reason.PAUSED,
    ),
    Rule(
        "The replica has run, and its update waits for a dependency",
        _update_waits,
        _OWN,
        Reason.PENDING,
    ),
    Rule(
        "The replica stopped with its node or engine, and a running update has not reached it",
        lambda case: (
            case.outdated and case.resumes and awaits_its_turn(case.service, case.outdated)
        ),
        Source(_OWN.description, lambda case: _if_usable(case, _own(case))),
        Reason.UNREACHED,
    ),
    Rule(
        "The replica is added or started while an update is paused",
        _is_added_during_pause,
        Source(
            "That of the replicas that the update has not reached, or else the previous spec",
            lambda case: _if_usable(case, _of_unreached(case)),
        ),
        Reason.PAUSED,
    ),
    Rule(
        "Any other case",
        lambda _: True,
        Source("The service's", lambda case: case.service),
        Reason.CURRENT,
    ),
)
"""The first rule that applies, and whose source has a release, decides."""


def _first(rules: Iterable[Rule], case: Situation) -> Choice:
    return next(
        Choice(version, rule.reason)
        for rule in rules
        if rule.applies(case) and (version := rule.source.find(case))
    )


def choose(case: Situation) -> Choice:
    return _first(RULES, case)


def is_kept(tx: ReadTx, service: api.Service, task: api.Task) -> bool:
    """Return whether an update has to leave the task's replica with its release for now."""
    return choose(Situation(tx, service, task, Purpose.UPDATE, task)).reason is not Reason.CURRENT
