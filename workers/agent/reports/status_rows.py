"""Describe this node's tasks by service, evaluating only the services that have changed."""

import json
import math
from collections import Counter, defaultdict
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from itertools import chain
from operator import attrgetter
from typing import Final

from swarmd import api
from swarmd.api import conditions, json_form, supervisor_programs, tasks
from swarmd.api.display import absences
from swarmd.api.replicas import messages, sources
from swarmd.api.replicas.state import State
from swarmd.api.replicas.summary import Summary
from workers.agent.tasks.task_manager import TaskManager
from workers.agent.tasks.task_set import TaskSet

_MAX_ABSENCES: Final = 200  # The status must fit in one message.
_MAX_STATE_BYTES: Final = 300 << 10


@dataclass(frozen=True, slots=True)
class _Program:
    """The state of a service, as far as this node can tell."""

    name: str
    restarts: int
    rank: tuple[bool, bool]
    """Its position if not all programs fit into the status."""
    line: str
    """The JSON form of its Program message."""
    not_running: list[absences.Absence]


@dataclass(frozen=True, slots=True)
class _Row:
    """What the tasks with one service ID contribute to the status."""

    revisions: Sequence[object]
    expires_at: float
    program: _Program | None
    """None if none of the tasks belongs to a service."""
    display_states: list[str]
    host_replicas: list[str]
    """The service's name, once for each host process that it should have on this node."""
    impaired: list[str]
    local_restarts: int
    awaits_restart: bool


class Rows:
    """The rows of the assigned tasks, as of the last `update`."""

    def __init__(self, task_set: TaskSet) -> None:
        self._tasks = task_set
        self._rows: dict[str, _Row] = {}
        self.evaluated = 0
        """The number of tasks that the last update had to evaluate."""

    @property
    def expires_at(self) -> float:
        return min(map(attrgetter("expires_at"), self._rows.values()), default=math.inf)

    @property
    def awaits_restart(self) -> bool:
        return any(map(attrgetter("awaits_restart"), self._rows.values()))

    def update(self, now: float) -> None:
        managers, revisions = defaultdict(list), defaultdict(list)
        for manager in self._tasks.managers():
            task, _, _ = revision = manager.revision
            managers[task.service_id].append(manager)
            revisions[task.service_id].append(revision)
        known, self._rows, self.evaluated = self._rows, {}, 0
        for key, own in managers.items():
            row = known.get(key)
            if row is None or row.revisions != revisions[key] or now >= row.expires_at:
                row = self._evaluate(own, revisions[key], now)
                self.evaluated += len(own)
            self._rows[key] = row

    def describe(self) -> dict[str, str]:
        """Return the typed states, and the keys that `swarmd status` of 0.5.0 reads."""
        rows = self._rows.values()
        states = Counter([state for row in rows for state in row.display_states])
        replicas = Counter([name for row in rows for name in row.host_replicas])
        impaired = [task_id for row in rows for task_id in row.impaired]
        programs = sorted([row.program for row in rows if row.program], key=attrgetter("rank"))
        restarts = {program.name: program.restarts for program in programs if program.restarts}
        missing = sorted(chain.from_iterable(map(attrgetter("not_running"), programs)))
        lines, size = [], 0
        for program in programs:
            if size + len(program.line) <= _MAX_STATE_BYTES:
                size += len(program.line)
                lines.append(program.line)
        return {
            "tasks": str(states.total()),
            "task_states": ", ".join(sorted(f"{count} {name}" for name, count in states.items())),
            "replicas": json.dumps(replicas, sort_keys=True),
            "programs": f"[{','.join(lines)}]",
            "omitted_programs": str(len(programs) - len(lines) or ""),
            "restarts": json.dumps(restarts, sort_keys=True),
            "impaired": " ".join(impaired[:_MAX_ABSENCES]),
            "not_running": json.dumps([asdict(absence) for absence in missing[:_MAX_ABSENCES]]),
            "local_restarts": str(sum(map(attrgetter("local_restarts"), rows)) or ""),
        }

    def _evaluate(
        self, own: Sequence[TaskManager], revisions: Sequence[object], now: float
    ) -> _Row:
        snapshots = [self._tasks.restarts.snapshot(manager) for manager in own]
        summary = next(map(Summary, sources.of_node(snapshots, now)), None)
        wanted = [manager for manager in own if manager.should_run]
        slots = {(task.service_annotations.name, task.slot) for task in snapshots if _is_due(task)}
        return _Row(
            revisions=revisions,
            expires_at=summary.expires_at if summary else math.inf,
            program=_describe_program(summary) if summary else None,
            display_states=[tasks.display_state(api.Task(status=item.status)) for item in own],
            host_replicas=[name for name, _ in slots],
            impaired=[task.id for task in snapshots if tasks.impairment(task)],
            local_restarts=sum(conditions.local_restarts(manager.status) for manager in wanted),
            awaits_restart=any(
                manager.has_exited and not tasks.belongs_to_job(manager.task) for manager in wanted
            ),
        )


def _is_due(task: api.Task) -> bool:
    """Return whether the task is a replica that should have a process on this host."""
    return (
        tasks.is_host_process(task)
        and tasks.is_wanted(task)
        and not tasks.belongs_to_job(task)
        and task.status.state != api.TaskState.COMPLETE
    )


def _describe_program(summary: Summary) -> _Program:
    program = messages.program(summary, limit=_MAX_ABSENCES)
    state = program.state
    if not summary.replicas:  # they were stopped, or have left this node
        state.state = State.STOPPED
    program.slots.extend(item.task.slot for item in summary.replicas)
    own_labels = summary.service.spec.annotations.labels
    program.supervisor_names = own_labels.get(supervisor_programs.LABEL, "")
    return _Program(
        name=state.name,
        restarts=state.restarts,
        rank=(not state.has_problem, not state.replicas),
        line=json.dumps(json_form.encode(program)),
        not_running=absences.not_running([state]),
    )
