"""Group a service's tasks by replica."""

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.protos.governor_pb2 import Breaker
from swarmd.api.protos.revisions_pb2 import Commit, Revision
from swarmd.api.protos.states_pb2 import ServiceRecord
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.jobs import outcomes
from swarmd.rules.lifecycle import task_restarts

_State: Final = api.TaskState


@dataclass(frozen=True, slots=True)
class Facts:
    """Everything that the state of a service depends on."""

    service: api.Service
    tasks: Sequence[api.Task]
    nodes: Mapping[str, api.Node] = field(default_factory=dict)
    now: float | None = None
    """Without the time, only the `steady` tasks have outlasted a crash loop."""
    steady: Collection[str] = ()
    breaker: Breaker | None = None
    wait: str = ""
    """The unmet dependencies, such as "waits until db is healthy"."""
    history: Sequence[Revision] = ()
    commit: Commit | None = None
    """The commit of the last revision."""
    is_abandoned: bool = False
    """Whether a deployment has stopped the service, and has then failed or been cancelled."""
    record: ServiceRecord | None = None
    is_local: bool = False
    """Whether these are the tasks of one node, and a manager may never react to their exits."""


@dataclass(slots=True)
class Slot:
    """The tasks of one replica, oldest first."""

    facts: Facts
    key: int | str
    history: list[api.Task]
    active: list[api.Task]
    """The tasks that should run. An update or a move can have two."""
    newest: api.Task = field(init=False)
    task: api.Task = field(init=False)
    """The task that represents the replica: one that is serving, or else the newest."""

    def __post_init__(self) -> None:
        self.task = self.newest = (self.active or self.history)[-1]
        if len(self.active) > 1:
            self.task = max(
                reversed(self.active),
                key=lambda task: (tasks.is_serving(task), tasks.is_running(task)),
            )

    @property
    def node_id(self) -> str:
        """The node that the replica is on, or was last on."""
        return self.task.node_id or TaskLabel.PREVIOUS_NODE.read(self.task)


def counts(task: api.Task) -> bool:
    """Return False if the task's replica was removed or has started over."""
    desired = task.desired_state
    return desired <= _State.RUNNING or (
        desired != _State.REMOVE and not TaskLabel.SUPERSEDED.read(task)
    )


def group(facts: Facts) -> list[Slot]:
    """Return the replicas that the service needs, and that have a task."""
    service, grouped = facts.service, defaultdict[int | str, list[api.Task]](list)
    per_node = services.is_per_node(service)
    own = outcomes.of_run(service, facts.tasks) if services.is_job(service) else facts.tasks
    for task in filter(counts, own):
        grouped[task.node_id if per_node else task.slot].append(task)
    live, ended = list[Slot](), list[Slot]()
    for key, history in grouped.items():
        if len(history) > 1:
            history.sort(key=lambda task: (tasks.created(task), tasks.since(task)))
        slot = Slot(facts, key, history, [task for task in history if _is_active(task, facts)])
        if slot.active or _stays_ended(slot):
            (live if slot.active else ended).append(slot)
    if services.is_replicated(service):  # the others are left over from a larger scale
        ended.sort(key=lambda slot: -tasks.created(slot.task))
        del ended[max(0, service.spec.replicated.replicas - len(live)) :]
    return sorted(live + ended, key=lambda slot: slot.key)


def _is_active(task: api.Task, facts: Facts) -> bool:
    if not tasks.is_wanted_job(task) or task.status.state == task.desired_state == _State.COMPLETE:
        return False
    return not (facts.is_local and _has_result(task)) or may_restart(task)


def _has_result(task: api.Task) -> bool:
    is_cut_short = tasks.is_terminal(task) and task_restarts.is_cut_short(task)
    return is_cut_short or tasks.has_outcome(task)


def may_restart(task: api.Task) -> bool:
    is_undecided = tasks.is_wanted_job(task) and times.seconds(task.spec.restart.window)
    return task_restarts.should_restart(
        task, 0 if is_undecided else task_restarts.attempts_used(task)
    )


def _stays_ended(slot: Slot) -> bool:
    """Return False if the replica has left its node, or is about to get another task."""
    facts, task = slot.facts, slot.task
    if tasks.is_stopped_replica(task):
        return True
    if facts.is_local:
        return _has_result(task) and not may_restart(task)
    if services.is_per_node(facts.service):
        is_eligible = task.spec.placement == facts.service.spec.task.placement
        has_node = nodes.can_keep_tasks(facts.nodes.get(task.node_id))
        return _has_result(task) and is_eligible and has_node
    return (
        tasks.has_outcome(task)
        or services.is_job(facts.service)
        or not task_restarts.should_restart(task, 0)
    )
