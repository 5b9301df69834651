"""State transitions of a job's runs.

When a run is due, it starts if the job is idle. Otherwise the overlap policy skips it, queues it or
replaces the active run. A run ends when its tasks finish, or when it times out.

All state is stored in the service, except `led_since`, the time when this manager became the
leader. A run from before then may have ended unreported, so its nodes get time to report that.
"""

from dataclasses import dataclass

from swarmd import api
from swarmd.api import services
from swarmd.rules.jobs import due_times, outcomes, runs
from swarmd.rules.jobs.runs import Run
from swarmd.rules.jobs.schedules import Overlap, Schedule
from swarmd.rules.replicas import failures, releases
from swarmd.store import ReadTx, by
from workers.manager.common.history import job_runs
from workers.manager.orchestrators import job_plan


@dataclass(frozen=True, slots=True)
class RunPlan:
    """The next change of a job's record."""

    tx: ReadTx
    service: api.Service
    schedule: Schedule | None
    now: float
    led_since: float

    def step(self) -> api.Service | None:
        """Return an updated copy of the service, or None if nothing needs to change."""
        service, schedule, now = self.service, self.schedule, self.now
        if schedule and due_times.is_ahead(service, schedule, now):
            due_times.reset(updated := self._copy(), now)
        elif result := self._find_result():
            runs.set_result(updated := self._copy(), result)
        elif schedule and (entry := next(due_times.find_not_run(service, schedule, now), None)):
            due_times.pass_over(updated := self._copy(), entry)
        else:
            return self._start_if_due(schedule) if schedule else None
        return updated

    def wake_at(self) -> float | None:
        """Return the time of the next run or timeout, if any."""
        due = due_times.next_at(self.service, self.schedule, self.now) if self.schedule else None
        deadlines = (at for at in (due, self._timeout_at()) if at is not None and at > self.now)
        return min(deadlines, default=None)

    def _copy(self) -> api.Service:
        updated = api.Service()
        updated.CopyFrom(self.service)
        return updated

    def _start_if_due(self, schedule: Schedule) -> api.Service | None:
        tx, service, now = self.tx, self.service, self.now
        due, run = due_times.next_at(service, schedule, now), runs.active(service)
        if due is None or due > now:
            return None
        updated = self._copy()
        if run and job_plan.is_stalled(service, tx.tasks.find(by.service(service.id)), tx.nodes):
            # It only waits for a node, and must not block the runs on the others.
            result = self._complete(Run(outcome=Run.INTERRUPTED, reason=outcomes.SHUT_DOWN))
            result.ended_at = now if run.overlaps else due - 0.001
            runs.end(updated, result)
        elif run and schedule.overlap is not Overlap.REPLACE:
            if run.overlaps:
                return None
            runs.set_result(updated, Run(overlaps=True))
        else:
            if run:
                runs.end(updated, self._complete(Run(outcome=Run.REPLACED)))
            due_times.begin(updated, schedule, due, now, job_runs.current_revision(tx, service))
        return updated

    def _find_result(self) -> Run | None:
        """Return the result of the newest run, if it is not recorded yet."""
        service, run = self.service, runs.last(self.service)
        if run is None or run.number != services.job_iteration(service):
            return None
        if run.outcome == Run.ACTIVE:
            result = self._read_tasks() or self._find_limit()
        elif run.outcome == Run.INTERRUPTED or not runs.is_idle(service):
            # A lost node can return with a success, and a global job can run on a new node.
            result = self._read_tasks()
            is_news = result is not None and result.outcome != run.outcome
            if not (result and is_news):
                return None
            if runs.is_idle(service) and result.outcome != Run.SUCCEEDED:
                return None
        else:
            return None
        return self._complete(result) if result else None

    def _read_tasks(self) -> Run | None:
        tx, service = self.tx, self.service
        job_tasks = tx.tasks.find(by.service(service.id))
        iteration = services.job_iteration(service)
        # A large job gets here after each completion, so avoid a pass over its tasks.
        own = (task for task in reversed(job_tasks) if outcomes.belongs_to_run(task, iteration))
        first = next(own, None)
        if first is None or outcomes.is_unfinished(first) or any(map(outcomes.is_unfinished, own)):
            return None
        is_open = services.is_per_node(service) and runs.active(service)
        if is_open and job_plan.plan_global(tx, service, job_tasks).new_nodes:
            return None
        return job_runs.find_result(tx, service)

    def _find_limit(self) -> Run | None:
        """Return the result of an unfinished run that may not continue."""
        if (deadline := self._timeout_at()) is not None and self.now >= deadline:
            return Run(outcome=Run.TIMED_OUT)
        if runs.is_scheduled(self.service) and self._retries_old_release_forever():
            return Run(outcome=Run.FAILED, reason="its release was replaced before it succeeded")
        return None

    def _retries_old_release_forever(self) -> bool:
        """Return whether retries without a limit would keep a new release from ever running."""
        own = job_runs.list_tasks(self.tx, self.service)
        waiting = list(filter(outcomes.is_unfinished, own))
        return bool(waiting) and all(
            task.desired_state == api.TaskState.READY
            and failures.is_restart(task)
            and not task.spec.restart.max_attempts
            and releases.is_outdated(task, self.service)
            for task in waiting
        )

    def _timeout_at(self) -> float | None:
        run = runs.active(self.service)
        if run is None or self.schedule is None or self.schedule.timeout_seconds is None:
            return None
        seconds = self.schedule.timeout_seconds
        return max(run.started_at + seconds, self.led_since + min(seconds, due_times.LATE_SECONDS))

    def _complete(self, result: Run) -> Run:
        run = runs.last(self.service)
        assert run is not None
        is_late = run.started_at < self.led_since or Run.INTERRUPTED in (
            result.outcome,
            run.outcome,
        )
        return job_runs.complete(self.tx, self.service, result, self.now, is_late=is_late)
