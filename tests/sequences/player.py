"""Play steps on a server, and track the states that their exit statuses allow."""

import re
from collections.abc import Sequence
from typing import Final

from tests.sequences import application, books, effects, queues
from tests.sequences.alerts import Alerts
from tests.sequences.client import Client
from tests.sequences.faults import Harm
from tests.sequences.host import Command
from tests.sequences.judge import Judge
from tests.sequences.model import Node, ViolationError, World
from tests.sequences.moments import DONE, DURING_RUN, EARLY, MOMENTS, SWITCHING, Progress
from tests.sequences.operations import FOREGROUND
from tests.sequences.rollbacks import Rollbacks
from tests.sequences.runs import Runs
from tests.sequences.server import Server
from tests.sequences.steps import Call, Step, predict

_READY: Final = "node is ready"
_NOT_UNDONE: Final = re.compile(
    "has no (earlier|previous)|only replaced a secret|nothing (to undo|was rolled back)"
    "|already been rolled back"
)


class Player:
    def __init__(self, server: Server, *, has_records: bool) -> None:
        self.worlds = [World()]
        self.steps: list[str] = []
        self.missed_moments = 0
        """How many commands ended before the moment at which they were to be interrupted."""
        self._server = server
        self._runs = Runs(server, has_records=has_records)
        self._judge = Judge(server, self._runs)
        self._alerts = Alerts(server)
        self._rollbacks = Rollbacks(server)
        self._client = Client(server)
        self._revision = ""

    def can_play(self, text: str) -> bool:
        return bool(predict(text, self.worlds, len(self.steps) + 1))

    def play(self, text: str) -> None:
        if not self.can_play(text):
            raise ViolationError(f"the step does not apply\n{text}")
        self.steps.append(text)
        step = Step.parse(text, self.worlds[0], len(self.steps))
        before = self._server.programs
        self._judge.check_processes(self.worlds, "the processes changed between two steps")
        known_alerts = len(self._alerts.read())
        self._runs.begin(step, self.worlds)
        self._client.begin(step, self.worlds)
        commands, expected_alerts = self._execute(step)
        self._server.kills.update(expected_alerts)
        if len(commands) == 1:
            self._runs.check_ran(*step.calls, self.worlds, *commands)
            self._rollbacks.check(step, before, *commands)
        if not commands:
            worlds = [step.apply(world) for world in self.worlds]
        elif len(commands) == 1:
            worlds = self._after_command(step, *commands)
        else:
            worlds = self._after_pair(step, commands)
        has_failed = any(command.status for command in commands)
        worlds = self._judge.settle(worlds, is_unattended=has_failed and bool(step.moment))
        interrupted, has_job = self._runs.end(worlds), worlds[0].has_migration_job
        self._alerts.expect_failures(known_alerts, interrupted, has_migration_job=has_job)
        worlds = [books.with_failures(world, self._runs.doubtful) for world in worlds]
        self.worlds = [world for index, world in enumerate(worlds) if world not in worlds[:index]]
        for call, command in zip(step.calls, commands, strict=False):
            if call.operation.restarts and (not command.status or _must_finish(step)):
                self._judge.check_restarted(call, before)
        self._rollbacks.remember(self.worlds)
        self._judge.check_bystanders(step, before)
        self._judge.check_data()
        self._client.end(self.worlds)
        has_defect = any(
            call.operation.defect or (call.args.shape and call.operation.fails)
            for call in step.calls
        )
        is_harmless = step.moment == DONE and not expected_alerts  # Nothing was running.
        self._alerts.check(
            known_alerts,
            expected_alerts,
            is_planned=not has_defect and (not step.fault or step.fault.is_planned or is_harmless),
            can_send=self.worlds[0].node is not Node.STOPPED,
        )

    def _execute(self, step: Step) -> tuple[list[Command], set[str]]:
        """Run a step. Return the commands that have an exit status, and the expected alerts."""
        server, node = self._server, self.worlds[0].node
        if not step.calls:
            self._inject(step, progress := Progress(server), node)
            return [], progress.expected_alerts
        call, *others = step.calls
        name = application.BUSY_FILE if step.moment == SWITCHING else application.HOLD_FILE
        hold = server.host.directory / name
        if step.is_queue or (step.harm is Harm.HOST and step.moment in DURING_RUN):
            hold.touch()
        if any("{revision}" in each.operation.line for each in others):
            self._revision = queues.find_revision(server)
        command = self._start(call)
        if command.line == FOREGROUND and not step.fault:
            return [], set()
        progress = Progress(server, command.line, call.name)
        if step.moment:
            has_come = MOMENTS[step.moment]
            server.watch(server.timeout, lambda: has_come(progress) or _is_done(command))
            self.missed_moments += step.moment != DONE and _is_done(command)
        if step.fault:
            after = call.apply(self.worlds[0]).node
            self._inject(step, progress, after if step.moment == DONE else node)
            if step.moment != DONE and Node.STOPPED in (node, after):
                progress.expected_alerts.clear()  # The node may have been stopped or not.
        if call.operation.fails:  # Retries without a limit would look like a command that hangs.
            server.watch(server.timeout, lambda: self._runs.check_causes() or _is_done(command))
        commands = [command, *(self._start_next(step, other) for other in others)]
        hold.unlink(missing_ok=True)
        return list(map(server.finish, commands)), progress.expected_alerts

    def _inject(self, step: Step, progress: Progress, node: Node) -> None:
        running = self._runs.list_running() if step.harm is Harm.HOST else []
        step.fault.inject(progress, node)
        self._runs.note_interruption(running)
        (self._server.host.directory / application.HOLD_FILE).unlink(missing_ok=True)

    def _start(self, call: Call) -> Command:
        host, args = self._server.host, call.args
        file = host.directory / f"{args.release}.yml"
        if args.books:
            application.write_books(file, args.books)
        elif args.shape:
            application.write_crm(file, args.shape)
        elif "{release}.yml" in call.operation.line:
            application.write_stack(file, args.file, has_migration_job=args.has_migration_job)
        if call.operation.edit:
            application.edit_site(host, call.operation.edit, call.args.target, call.args.release)
        return host.start(call.format(call.operation.line, host.directory, self._revision))

    def _start_next(self, step: Step, call: Call) -> Command:
        command = self._start(call)
        if step.is_queue:
            queues.await_arrival(self._server, step, call, command)
        return command

    def _after_command(self, step: Step, command: Command) -> list[World]:
        (call,) = step.calls
        operation = call.operation
        must_succeed = step.harm is Harm.NONE and _must_finish(step)
        done = [step.apply(world) for world in self.worlds]
        if operation.effect is effects.roll_back:
            must_succeed &= _check_rollback(self.worlds, done, command)
        _check_status(call, command, must_succeed=must_succeed)
        if operation.is_open:
            found = self._rollbacks.read(call.args.target)
            done = [world.with_services(call.args.target, **found) for world in done]
        if not command.status:
            # The start of a node does not wait for its programs.
            waits = operation.waits and self.worlds[0].node is not Node.STOPPED
            if waits and step.harm in (Harm.NONE, Harm.CLIENT):
                self._judge.check_processes(done, "exit status 0 without the effect")
            return done
        return done if _must_finish(step) else self._after_interruption(step, done)

    def _after_interruption(self, step: Step, done: list[World]) -> list[World]:
        (call,) = step.calls
        operation = call.operation
        undone = [step.fault.effect(world) for world in self.worlds]
        worlds = done + undone
        needs_repair = step.harm is Harm.PROGRAM
        if step.harm is Harm.HOST and operation.deploys:
            is_interrupted = self._runs.was_interrupted("migrate")
            if not self.worlds[0].releases:
                needs_repair = self._judge.check_interrupted_migration(is_certain=is_interrupted)
            elif is_interrupted:
                worlds = undone
        if needs_repair and (line := operation.repair or operation.undo):
            if line == operation.line:  # It runs a migration that has not succeeded.
                self._runs.allow(call, self.worlds)
            self._repair(call.format(line, self._server.host.directory))
            worlds = done if operation.repair else undone
        return [world.without_history() for world in worlds]

    def _repair(self, line: str) -> None:
        if (command := self._server.run(line)).status and not _is_not_undone(command):
            raise ViolationError(f"a command failed\n{command}")

    def _after_pair(self, step: Step, commands: Sequence[Command]) -> list[World]:
        """Expect the effect of one command after the other. The second may make the first fail."""
        first, *_, second = commands
        # A script's rollback leaves a running deployment alone, and cannot undo a failed one.
        is_rollback = step.calls[-1].operation.effect is effects.roll_back
        is_script = is_rollback and bool(step.calls[0].operation.deploys)
        is_refused = is_script and _is_not_undone(second)
        _check_status(step.calls[0], first, must_succeed=is_script)
        _check_status(step.calls[-1], second, must_succeed=not is_refused)
        if step.is_queue:
            queues.check(step, commands)
        orders = [step.calls]
        if step.moment == EARLY:
            orders.append(step.calls[::-1])
        if is_refused:
            orders = [step.calls[:1]]
        results = [Step(calls, None, None).apply(each) for calls in orders for each in self.worlds]
        worlds = [world.without_history() for world in results if world]
        if not first.status:
            self._judge.check_released(step.calls[0], self.worlds[0], first)
            self._judge.check_processes(worlds, "exit status 0 without the effect")
        return worlds


def _is_done(command: Command) -> bool:
    return command.status is not None or (command.line == FOREGROUND and _READY in command.output)


def _must_finish(step: Step) -> bool:
    is_harmless = step.harm in (Harm.NONE, Harm.CLIENT)
    return is_harmless and step.moment != EARLY and len(step.calls) == 1


def _is_not_undone(command: Command) -> bool:
    return command.status == 1 and bool(_NOT_UNDONE.search(" ".join(command.output.split())))


def _check_rollback(before: Sequence[World], after: Sequence[World], command: Command) -> bool:
    """Expect a failure if there is nothing to undo. Return whether there is in every state."""
    changes = [old.releases != new.releases for old, new in zip(before, after, strict=True)]
    if not (any(changes) or command.status):
        raise ViolationError(f"exit status 0 for a rollback without an effect\n{command}")
    return all(changes)


def _check_status(call: Call, command: Command, *, must_succeed: bool) -> None:
    must_fail = call.operation.defect or call.operation.fails
    if must_fail and not command.status:
        raise ViolationError(f"exit status 0 for a broken release\n{command}")
    if not all(words in " ".join(command.output.split()) for words in call.operation.names):
        raise ViolationError(f"an error does not name its remedy\n{command}")
    has_no_target = call.operation.is_open and _is_not_undone(command)
    if must_succeed and command.status and not (must_fail or has_no_target):
        raise ViolationError(f"a command failed\n{command}")
