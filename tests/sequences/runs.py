"""Derive the causes of runs from the steps, and judge the jobs by the ledger."""

import json
import time
from collections import defaultdict
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final

from tests.sequences import application, ledger
from tests.sequences.faults import Harm
from tests.sequences.host import Command
from tests.sequences.ledger import Accounts, Cause, Entry, Kind
from tests.sequences.model import CRM, Job, Node, Schedule, ViolationError, World
from tests.sequences.records import Disruption, Records
from tests.sequences.server import Server
from tests.sequences.steps import Call, Step

_REPORT_SECONDS: Final = 2  # Each report costs a client's startup.
_BUSY: Final = ("scheduled", "pending", "starting", "running", "failed")


class Runs:
    def __init__(self, server: Server, *, has_records: bool) -> None:
        self.doubtful: set[str] = set()
        """The jobs whose last run has failed, or may count as interrupted."""
        self._server = server
        self._has_records = has_records
        self._accounts = Accounts()
        self._step = Step((), None, None)
        self._began_at = self._counted_until = time.time()
        self._worlds: Sequence[World] = ()
        """The states before and after the current step."""
        self._unexplained: dict[str, set[float]] = defaultdict(set)
        self._active: list[Entry] = []
        """The runs that were active when the current step began."""
        self._interrupted: list[Entry] = []
        self._disruptions: list[Disruption] = []
        self._unreported: set[str] = set()
        self._known = self._alerted = 0

    def begin(self, step: Step, worlds: Sequence[World]) -> None:
        self._count_due_times()
        self._step, self._began_at, self._worlds = step, time.time(), step.passes(worlds)
        self._active = self.list_running()
        for call in step.winners:
            self.allow(call, worlds)
            worlds = [call.apply(world) or world for world in worlds]
        for job in self._jobs() if step.harm is Harm.HOST else ():
            # A job with `run_at_boot` also starts over after an interruption.
            if job.runs_at_boot and (step.fault.boots or self._has_cause(job.name)):
                self._add(job.name, Kind.BOOT, self._releases(job.name), job.retries)

    def allow(self, call: Call, worlds: Sequence[World]) -> None:
        """Add the causes of a command that is about to start."""
        causes = {cause for world in worlds for cause in self._find_causes(call, world)}
        for job, kind in {(job, kind) for job, kind, _, _ in causes}:
            own = [cause for cause in causes if cause[:2] == (job, kind)]
            releases = {release for _, _, release, _ in own}
            if kind is Kind.REQUEST:  # A deployment may overtake it.
                releases |= {
                    other.args.books.jobs[call.args.target].release
                    for other in self._step.calls
                    if other.args.books and call.args.target in other.args.books.jobs
                }
            self._add(job, kind, releases, max(retries for *_, retries in own))

    def list_running(self) -> list[Entry]:
        newest = {entry.job: entry for entry in self.read()}
        self._server.observe()
        names = {each.environment["NAME"] for each in self._server.find(application.RUN)}
        return [entry for entry in newest.values() if entry.status is None and entry.job in names]

    def note_interruption(self, running: Sequence[Entry]) -> None:
        """Remember which of the runs that a fault of the host has met did not exit."""
        entries = self.read()
        self._interrupted += [entry for entry in running if entry in entries]

    def read(self) -> list[Entry]:
        return ledger.read(self._server.host.directory)

    def was_interrupted(self, job: str) -> bool:
        """Return whether the current step has interrupted the job's newest run."""
        entry = self._newest(job)
        return entry in self._interrupted and entry.time > self._began_at

    def check_causes(self) -> None:
        entries = self.read()
        self._count_due_times()
        self._accounts.check(entries, kills_jobs=self._step.harm is Harm.PROGRAM)

    def check_ran(self, call: Call, worlds: Sequence[World], command: Command) -> None:
        """Check the runs that a command has promised with its exit status."""
        self.check_causes()
        if call.operation.defect or call.operation.fails:
            self._check_retries(call, worlds[0], command)
        elif not command.status:
            causes = (self._find_causes(call, world, is_certain=True) for world in worlds)
            for job in set.intersection(*({job for job, *_ in each} for each in causes)):
                if all(entry.status != 0 for entry in self._new_entries(job)):
                    raise ViolationError(f"exit status 0 without a run\n{job}\n{command}")

    def states(self, job: Job) -> tuple[str, ...]:
        """Return the states that the status may show for a job that has settled."""
        if job.is_stopped:
            return ("stopped",)
        if job.is_due:
            return _BUSY
        entry = self._newest(job.name)
        is_current = entry and entry.time > self._began_at and entry.release == job.release
        if not job.runs_at_boot and (
            (is_current and entry.status) or self.was_interrupted(job.name)
        ):
            return ("failed",)
        if job.had_schedule:
            idle = ("scheduled",) if job.schedule else ("stopped",)
        else:  # A rollback returns a job without running it.
            idle = ("complete",) if is_current and entry.status == 0 else ("complete", "stopped")
        return (*idle, "failed") if self._is_doubtful(job) else idle

    def migration_states(self, world: World) -> tuple[str, ...]:
        """An interruption stays a problem after the rollback."""
        if self.was_interrupted("migrate"):
            return ("failed",)
        idle = ("complete" if world.has_migration_job else "exited", "stopped")
        return (*idle, "failed") if self._is_migration_doubtful() else idle

    def end(self, worlds: Sequence[World]) -> set[str]:
        """Judge a step that has settled. Return the jobs that must send an alert."""
        self._check_boot()
        self._check_finished(worlds)
        self.check_causes()
        entries = self.read()
        migration = {"migrate"} if self._is_migration_doubtful() else set()
        self.doubtful = migration | {job.name for job in self._jobs() if self._is_doubtful(job)}
        self._accounts.close(time.time())
        if self._step.ends_tasks:
            self._disruptions.append(Disruption("INTERRUPTED", self._began_at, time.time()))
        if any(call.operation.cancels for call in self._step.calls):
            self._disruptions.append(Disruption("CANCELLED", self._began_at, time.time()))
        self._worlds = worlds
        names = set.intersection(*(set(world.jobs) for world in worlds))
        self._unreported |= {entry.job for entry in entries[self._known :]}
        self._known = len(entries)
        if self._has_records and worlds[0].node is not Node.STOPPED:
            for name in sorted(names):
                self._check_records([world.jobs[name] for world in worlds])
        alerting = {name for name in names if not worlds[0].jobs[name].runs_at_boot}
        alerting.add("migrate")
        new, self._alerted = self._interrupted[self._alerted :], len(self._interrupted)
        return alerting & {entry.job for entry in new}

    def _find_causes(
        self, call: Call, world: World, *, is_certain: bool = False
    ) -> Iterator[tuple[str, Kind, str, int]]:
        """Yield the job, kind, release and retries of each run that a command may start."""
        operation, (target, _, file, books, has_migration_job, shape) = call.operation, call.args
        if operation.requests and target == "nightly":
            yield target, Kind.REQUEST, world.releases[target], 0
        elif operation.requests:
            job = world.books.jobs[target]
            yield job.name, Kind.REQUEST, job.release, job.retries
        elif operation.deploys:
            entry, release = self._newest("migrate"), file["migrate"]
            is_needed = entry and entry.release == release and entry.status != 0
            if release != world.releases.get("migrate") or (is_needed and not is_certain):
                yield "migrate", Kind.DEPLOYMENT, release, int(has_migration_job)
        elif shape and shape["schema"] != world.shape.get("schema"):
            is_built = operation.defect != "unbuildable" and not operation.fails
            if is_built and "rollback" not in operation.line:
                yield "schema", Kind.DEPLOYMENT, shape["schema"], 0
        for job in books.jobs.values() if books else ():
            old, entry = world.jobs.get(job.name), self._newest(job.name)
            if job.schedule or (old and old.had_schedule):
                continue
            is_new = old is None or old.release != job.release
            is_failed = entry and entry.release == job.release
            is_failed = is_failed and self._accounts.has_failed_deployment(entry)
            if is_new or is_failed or (old.file != job.file and not is_certain):
                yield job.name, Kind.DEPLOYMENT, job.release, job.retries

    def _add(self, job: str, kind: Kind, releases: set[str], retries: int) -> None:
        self._accounts.causes[job].append(Cause(kind, time.time(), releases, retries))

    def _jobs(self) -> list[Job]:
        return list({job.name: job for each in self._worlds for job in each.jobs.values()}.values())

    def _releases(self, name: str) -> set[str]:
        return {world.jobs[name].release for world in self._worlds if name in world.jobs}

    def _count_due_times(self) -> None:
        """Allow a run if the job is due in one state, and demand a report if it is in all."""
        now = time.time()
        times = ledger.due_times(self._counted_until, now)
        self._counted_until = now
        for job in self._jobs():
            versions = [world.jobs.get(job.name) for world in self._worlds]
            causes, releases = self._accounts.causes[job.name], self._releases(job.name)
            if any(each and each.is_due for each in versions):
                causes += [Cause(Kind.SCHEDULE, due, set(), job.retries) for due in times]
            # A run that has yet to start gets the new release.
            for cause in [each for each in causes if each.kind is Kind.SCHEDULE][-len(times) - 1 :]:
                cause.releases |= releases
            if all(each and each.schedule is Schedule.FREQUENT for each in versions):
                self._unexplained[job.name].update(times)

    def _newest(self, job: str) -> Entry | None:
        return next((entry for entry in reversed(self.read()) if entry.job == job), None)

    def _new_entries(self, job: str) -> list[Entry]:
        return [entry for entry in self.read() if entry.job == job and entry.time > self._began_at]

    def _has_cause(self, job: str) -> bool:
        return any(cause.start >= self._began_at for cause in self._accounts.causes[job])

    def _is_doubtful(self, job: Job) -> bool:
        """A fault of the host can lose a run's result, or end the run before its first command."""
        name = job.name
        if job.runs_at_boot:
            return False
        is_due = any(name in world.jobs and world.jobs[name].is_due for world in self._worlds)
        if self._step.ends_tasks and (is_due or self._has_cause(name)):
            return True
        entries = self._new_entries(name)
        if not job.had_schedule:  # A rollback ends the failure of the rejected release.
            entries = [entry for entry in entries if entry.release in self._releases(name)]
        return entries[-1].status != 0 if entries else name in self.doubtful

    def _is_migration_doubtful(self) -> bool:
        if self._step.ends_tasks and self._has_cause("migrate"):
            return True
        return "migrate" in self.doubtful and not self._new_entries("migrate")

    def _check_retries(self, call: Call, world: World, command: Command) -> None:
        job = world.books and world.books.jobs.get(call.args.target)
        if job and not self._step.moment and len(self._new_entries(job.name)) <= job.retries:
            raise ViolationError(f"a failed run was not retried as its policy asks\n{command}")

    def _check_boot(self) -> None:
        server = self._server
        for job in self._jobs() if self._step.fault and self._step.fault.boots else ():
            is_kept = all(job.name in each.jobs for each in self._worlds)
            has_run = partial(self._new_entries, job.name)
            if job.runs_at_boot and is_kept and not server.watch(server.timeout, has_run):
                raise ViolationError(f"a job did not run at boot\n{job.name}")

    def _check_finished(self, worlds: Sequence[World]) -> None:
        """Check that no command has ended a migration, or the run of a pruned job."""
        step, server = self._step, self._server
        if step.ends_tasks or step.harm is Harm.PROGRAM:
            return
        names = {"migrate", "schema"}
        if any(call.args.books or call.args.shape for call in step.calls[-1:]):
            names |= {job.name for job in self._jobs()} - {n for w in worlds for n in w.jobs}

        def find_unfinished() -> list[Entry]:
            entries = (each for each in self.read() if each.job in names and each.status is None)
            return [each for each in entries if each in self._active or each.time > self._began_at]

        if not server.watch(server.timeout, lambda: not find_unfinished()):
            raise ViolationError(f"a command ended a run\n{ledger.describe(find_unfinished())}")

    def _check_records(self, versions: Sequence[Job]) -> None:
        """Wait for the report of each new entry and of each due time that has passed."""
        server, name = self._server, versions[0].name
        waits = any(job.schedule is Schedule.FREQUENT and not job.is_due for job in versions)
        owed = set() if waits else self._unexplained.pop(name, set())
        is_paused = all(job.is_paused and not job.is_stopped for job in versions)
        is_edited = any(call.args.books for call in self._step.calls)
        # The record of a run at boot is written after its start.
        if versions[0].runs_at_boot or not (owed or is_edited or name in self._unreported):
            return
        self._unreported.discard(name)
        deadline = time.monotonic() + server.timeout
        while True:
            read_at = time.time()
            stack = "crm" if name in CRM else application.BOOKS
            report = server.succeed(f"swarmd explain {stack}_{name} --format json")
            records = Records(json.loads(report.output))
            self.check_causes()
            entries = [entry for entry in self.read() if entry.job == name]
            if records.all and records.all[-1].get("outcome"):  # A run may have begun since.
                entries = [entry for entry in entries if entry.time < read_at]
            causes = self._accounts.causes[name]
            errors = [*records.find_errors(entries, causes, self._interrupted, self._disruptions)]
            if missing := records.find_unexplained(owed):
                errors.append(f"a due time has neither a run nor a reason\n{missing}")
            if is_paused and name not in self.doubtful and "paused" not in records.reason:
                errors.append("the status omits a pause")
            if not errors:
                return
            if time.monotonic() > deadline:
                lines = "\n".join(map(json.dumps, records.all))
                raise ViolationError(f"{errors[0]}\n{ledger.describe(entries[-20:])}\n{lines}")
            server.watch(_REPORT_SECONDS)
