"""Explain why replicas that belong on a node are not running, for `swarmd status`."""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import StrEnum
from itertools import filterfalse
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import dependencies, restarts, stopping
from swarmd.api.scheduling.node_problems import clean
from swarmd.api.settings import options
from swarmd.api.task_labels import StartReason, TaskLabel

_State: Final = api.TaskState


class State(StrEnum):
    """The kinds of reasons. They appear in `swarmd status --json`."""

    FAILED = "failed"
    EXITED = "exited"
    PENDING = "pending"
    WAITING = "waiting"
    BACKOFF = "backoff"
    STARTING = "starting"
    STOPPED = "stopped"
    UNHEALTHY = "unhealthy"
    TERMINATING = "terminating"


_IMPAIRED: Final[Mapping[tasks.Impairment | None, State]] = {
    tasks.Impairment.UNHEALTHY: State.UNHEALTHY,
    tasks.Impairment.TERMINATING: State.TERMINATING,
}


@dataclass(frozen=True, slots=True, order=True)
class Absence:
    """A replica that is not running. The slot is 0 for a global service or a whole service."""

    service: str
    slot: int
    state: State
    reason: str


def current_tasks(candidates: Iterable[api.Task]) -> list[api.Task]:
    """Return the task that represents each replica: a running one, or else the newest."""

    def rank(task: api.Task) -> tuple[bool, bool, float, float]:
        is_live = tasks.is_wanted_job(task) and not tasks.is_terminal(task)
        return is_live, is_live and tasks.is_running(task), tasks.created(task), tasks.since(task)

    by_replica = {
        (task.service_id, task.slot or task.node_id): task
        for task in sorted(candidates, key=rank)
        if tasks.belongs_to_service(task) and task.desired_state != _State.REMOVE
    }
    return list(by_replica.values())


def of_agent(current: Iterable[api.Task]) -> Iterator[Absence]:
    """Yield the absences among a node's `current_tasks`, in the same order."""
    for task in filterfalse(tasks.is_serving, current):
        is_final = task.status.state in (_State.COMPLETE, _State.FAILED, _State.REJECTED) and (
            not restarts.should_restart(task, restarts.attempts_used(task))
        )
        values = options.of_task(task)
        if (is_final or tasks.is_wanted_job(task)) and not values.schedule:  # or it has moved
            yield from _of_task(task, dependencies.describe_unmet(values.depends_on))


@dataclass(frozen=True, slots=True)
class ClusterView:
    """What a manager knows about the services that concern its node."""

    node: api.Node
    is_only_node: bool
    services_by_name: Mapping[str, api.Service]

    def is_tied_here(self, service: api.Service) -> bool:
        """Return whether the service can run on no other node."""
        constraint = tasks.node_constraint(stopping.started(service.spec).task)
        value = constraint.partition("==")[2].strip().lower()
        names = self.node.id, self.node.description.hostname.lower()
        return self.is_only_node or (bool(value) and value in names)

    def absences(self, all_tasks: Iterable[api.Task]) -> Iterator[Absence]:
        by_service = defaultdict(list)
        for task in all_tasks:
            by_service[task.service_id].append(task)
        for service in self.services_by_name.values():
            unmet = {
                name: condition
                for name, condition in dependencies.read(service.spec).items()
                if (other := self.services_by_name.get(name))
                and not dependencies.is_met(condition, other, by_service[other.id])
            }
            wait = dependencies.describe_unmet(unmet)
            yield from self._of_service(service, by_service[service.id], wait)

    def _of_service(
        self, service: api.Service, members: Sequence[api.Task], wait: str
    ) -> Iterator[Absence]:
        name, is_tied = service.spec.annotations.name, self.is_tied_here(service)
        if stopping.is_stopped(service.spec):
            if is_tied or any(task.node_id == self.node.id for task in members):
                yield Absence(name, 0, State.STOPPED, f"run `swarmctl service start {name}`")
            return
        if runs.has_schedule(service):
            return
        current = [
            task
            for task in current_tasks(members)
            if task.job_iteration.index == services.job_iteration(service)
            and (tasks.is_wanted_job(task) or task.status.state != _State.SHUTDOWN or task.slot)
        ]
        if is_tied and not current and services.is_global(service):
            yield Absence(name, 0, State.PENDING, "no suitable node")
        active = sum(map(tasks.is_wanted, current))
        if services.is_replicated(service) and active >= service.spec.replicated.replicas:
            current = list(filter(tasks.is_wanted, current))  # The other slots are history.
        for task in current:
            node_id = task.node_id or TaskLabel.PREVIOUS_NODE.read(task)
            if node_id == self.node.id or (is_tied and not task.node_id):
                yield from _of_task(task, wait)


def _of_task(task: api.Task, wait: str) -> Iterator[Absence]:
    has_finished = tasks.belongs_to_job(task) and task.status.state == _State.COMPLETE
    if state := _IMPAIRED.get(tasks.impairment(task)):
        reason = task.status.err or task.status.message
        yield Absence(task.service_annotations.name, task.slot, state, clean(reason))
    elif not (tasks.is_running(task) or has_finished):
        state, reason = _explain_exit(task) if tasks.is_terminal(task) else _explain(task, wait)
        yield Absence(task.service_annotations.name, task.slot, state, clean(reason))


def _explain_exit(task: api.Task) -> tuple[State, str]:
    status = task.status
    is_success = status.state == _State.COMPLETE
    cause = status.err or status.message
    cause = f"exit {status.container.exit_code}" if is_success else cause
    if tasks.is_wanted_job(task) and restarts.should_restart(task, restarts.attempts_used(task)):
        return State.BACKOFF, f"{cause}; waiting to restart"
    return State.EXITED if is_success else State.FAILED, f"{cause}; not restarted"


def _explain(task: api.Task, wait: str) -> tuple[State, str]:
    status = task.status
    if status.state < _State.ASSIGNED:
        return State.PENDING, status.err or "waiting for the scheduler"
    if task.desired_state != _State.READY:
        return State.STARTING, status.err or status.message
    if wait and TaskLabel.START_REASON.read(task) is not StartReason.RESTART:
        return State.WAITING, wait
    if attempt := TaskLabel.RESTART_ATTEMPT.read(task):
        delay = TaskLabel.RESTART_DELAY.read(task)
        return State.BACKOFF, f"restart {attempt} is delayed by at least {delay:.0f} s"
    return State.WAITING, status.err or "waiting for the previous task to stop"
