"""Describe this node's tasks by service, evaluating only the services that have changed."""

import json
import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from operator import attrgetter
from typing import Final

from swarmd.api import conditions, tasks
from swarmd.rules import json_form, supervisor_programs
from swarmd.rules.replicas import messages, sources
from swarmd.rules.replicas.state import State
from swarmd.rules.replicas.summary import Summary
from workers.agent.tasks.task_manager import TaskManager
from workers.agent.tasks.task_set import TaskSet

_MAX_REPLICAS: Final = 200  # The status must fit in one message.
_MAX_STATE_BYTES: Final = 300 << 10


@dataclass(frozen=True, slots=True)
class _Program:
    """The state of a service, as far as this node can tell."""

    rank: tuple[bool, bool]
    """Its position if not all programs fit into the status."""
    line: str
    """The JSON form of its Program message."""


@dataclass(frozen=True, slots=True)
class _Row:
    """What the tasks with one service ID contribute to the status."""

    revisions: Sequence[object]
    expires_at: float
    program: _Program | None
    """None if none of the tasks belongs to a service."""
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
        """Return the facts about the tasks, for the node's report."""
        rows = self._rows.values()
        programs = sorted([row.program for row in rows if row.program], key=attrgetter("rank"))
        lines, size = [], 0
        for program in programs:
            if size + len(program.line) <= _MAX_STATE_BYTES:
                size += len(program.line)
                lines.append(program.line)
        return {
            "tasks": str(sum(len(row.revisions) for row in rows)),
            "programs": f"[{','.join(lines)}]",
            "omitted_programs": str(len(programs) - len(lines) or ""),
            "local_restarts": str(sum(map(attrgetter("local_restarts"), rows)) or ""),
        }

    def _evaluate(
        self, own: Sequence[TaskManager], revisions: Sequence[object], now: float
    ) -> _Row:
        snapshots = [self._tasks.restarts.snapshot(manager) for manager in own]
        summary = next(map(Summary, sources.of_node(snapshots, now)), None)
        wanted = [manager for manager in own if manager.should_run]
        return _Row(
            revisions=revisions,
            expires_at=summary.expires_at if summary else math.inf,
            program=_describe_program(summary) if summary else None,
            local_restarts=sum(conditions.local_restarts(manager.status) for manager in wanted),
            awaits_restart=any(
                manager.has_exited and not tasks.belongs_to_job(manager.task) for manager in wanted
            ),
        )


def _describe_program(summary: Summary) -> _Program:
    program = messages.program(summary, limit=_MAX_REPLICAS)
    state = program.state
    if not summary.replicas:  # they were stopped, or have left this node
        state.state = State.STOPPED
    program.slots.extend(item.task.slot for item in summary.replicas)
    own_labels = summary.service.spec.annotations.labels
    program.supervisor_names = own_labels.get(supervisor_programs.LABEL, "")
    return _Program(
        rank=(not state.has_problem, not state.replicas),
        line=json.dumps(json_form.encode(program)),
    )
