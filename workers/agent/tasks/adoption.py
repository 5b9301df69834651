"""Restore the node's state for a task that an earlier agent may have started."""

from dataclasses import dataclass

from swarmd import api
from swarmd.api import conditions, tasks
from swarmd.state.task_file import Record
from workers.agent.leases.holder import LeaseHolder
from workers.agent.session.reporter import Reporter
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.gates import Gates
from workers.agent.tasks.outages import Outages
from workers.agent.tasks.task_db import TaskDb


@dataclass(frozen=True, slots=True, kw_only=True)
class Adoption:
    """The steps that precede the creation of a task's `TaskManager`."""

    db: TaskDb
    reporter: Reporter
    boot: Boot
    leases: LeaseHolder
    gates: Gates
    outages: Outages | None

    def adopt_record(self, record: Record) -> None:
        """Adopt a task from the database."""
        task = record.task
        self.leases.adopt(task)
        if not record.assigned:
            return
        self.boot.mark_earlier_exit(task)
        has_ended = self.outages is not None and task.id in self.outages.missed_ends
        if tasks.is_running(task) and not (has_ended or self.boot.follows(task.status)):
            self.gates.adopt(task)
        self.reporter.update(task.id, task.status)

    def adopt_assignment(self, task: api.Task) -> None:
        """Adopt a task that only a manager knows: it is new, or the database has lost it."""
        if conditions.waits_for_node(task.status):
            task.status.err = ""  # the manager's note that this node was down
            self.reporter.update(task.id, task.status)
        elif self.boot.mark_earlier_exit(task):
            self.reporter.update(task.id, task.status)
        self.db.put_status(task.id, task.status)
        if tasks.is_running(task):
            self.leases.adopt(task)
