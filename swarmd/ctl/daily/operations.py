"""The `start`, `stop` and `restart` commands, which follow an operation of the manager."""

import os
import sys
import time
from collections.abc import Sequence
from typing import Any, Final, NoReturn

import click

from swarmd.command_line.click_extensions import SwarmCommand
from swarmd.command_line.timeouts import OPTIONAL_TIMEOUT
from swarmd.ctl.json_client import Manager, connect, names_argument, reporting_errors
from swarmd.ctl.json_messages import (
    Deployment,
    DeploymentFailure,
    Fields,
    GetDeploymentResponse,
    GetTargetsResponse,
    ListProgramsResponse,
    Progress,
    StartDeploymentResponse,
    Target,
)
from swarmd.ctl.output import words
from swarmd.ctl.output.render import echo_wrapped
from swarmd.ctl.settings import current_settings
from swarmd.errors import ExitStatus, SwarmError, UnavailableError, UnknownNameError

PROGRAM_LINE: Final = "swarmd.program_line"
"""The `Context.meta` key of the arguments after `--`."""
_PAST: Final = {"start": "Started", "stop": "Stopped", "restart": "Restarted"}
_RECONNECT_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.5
_NOTICE_SECONDS: Final = 5.0
_SLOW_SECONDS: Final = 15.0
_MAX_SECONDS: Final = 1e9
_ID_CHARS: Final = 25


class StartCommand(SwarmCommand):
    """A command that keeps the arguments after `--` apart from its names."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            args, ctx.meta[PROGRAM_LINE] = args[: args.index("--")], args[args.index("--") + 1 :]
        return super().parse_args(ctx, args)


@click.command(
    cls=StartCommand, examples="swarmctl start bot -- python3 bot.py\nswarmctl start bot"
)
@names_argument("NAME... [-- COMMAND...]")
@OPTIONAL_TIMEOUT
def start(names: tuple[str, ...], timeout_seconds: float | None) -> None:
    """Start programs, or keep a new command running

    NAME is a stack, a service or a replica. A new command runs on this server, in this directory
    and as this user, without the variables of this shell.
    """
    run("start", names, timeout_seconds)


@click.command(cls=SwarmCommand, examples="swarmctl stop worker")
@names_argument("NAME...")
@OPTIONAL_TIMEOUT
def stop(names: tuple[str, ...], timeout_seconds: float | None) -> None:
    """Stop programs until you start them again

    NAME is a stack, a service or a replica. Programs stop before their dependencies.
    """
    run("stop", names, timeout_seconds)


@click.command(cls=SwarmCommand, examples="swarmctl restart web\nswarmctl restart web.2")
@names_argument("NAME...")
@OPTIONAL_TIMEOUT
def restart(names: tuple[str, ...], timeout_seconds: float | None) -> None:
    """Restart programs

    NAME is a stack, a service or a replica. A stopped program that you name starts, and a job runs.
    """
    run("restart", names, timeout_seconds)


def run(verb: str, names: Sequence[str], timeout_seconds: float | None) -> NoReturn:
    """Run an operation, print its outcome and exit."""
    ctx, program = click.get_current_context(), None
    settings, line = current_settings(ctx), ctx.meta.get(PROGRAM_LINE)
    with reporting_errors():
        if line is not None:
            from swarmd.ctl.daily import new_program  # noqa: PLC0415 - slow to import

            if not line or len(names) != 1 or not names[0].strip():
                ctx.fail(f"Expected `{words.command('start NAME -- COMMAND')}`.")
            if settings.hosts:
                ctx.fail("A command runs on this host, so it cannot be sent to a remote cluster.")
            program = new_program.NewProgram(names[0], line)
            if settings.first_start is not None:
                new_program.start_node(settings.first_start)
        with connect(settings) as manager:
            found = _find(manager, verb, () if program else names)
            targets, hostname = found.targets, found.hostname or "this server"
            full_names = [target.name for target in targets] or names
            place = f" on {hostname}" if settings.hosts else ""
            operation = _Operation(manager, verb, full_names, place)
            fields = {"spec": program.spec(found.node_id)} if program else _select(targets)
            deployment = operation.begin(fields, min(timeout_seconds or 0, _MAX_SECONDS))
            if program:
                program.show(hostname)
            sys.exit(operation.report(operation.follow(deployment)))


def _find(manager: Manager, verb: str, names: Sequence[str]) -> GetTargetsResponse:
    try:
        return GetTargetsResponse(manager.call("Programs/GetTargets", names=names))
    except UnknownNameError as error:
        if verb != "start":
            raise
        usage = words.command("start NAME -- COMMAND")
        raise UnknownNameError(f"{error}\nTo add a program, run `{usage}`") from error


def _select(targets: Sequence[Target]) -> Fields:
    fields: Fields = {"stacks": [], "service_ids": [], "task_ids": []}
    for target in targets:
        if target.is_stack:
            fields["stacks"].append(target.name)
        elif target.task_id:
            fields["task_ids"].append(target.task_id)
        else:
            fields["service_ids"] += target.service_ids
    return fields


class _Operation:
    """The client's side of one operation, which the manager stores as a deployment."""

    def __init__(self, manager: Manager, verb: str, names: Sequence[str], place: str) -> None:
        self._manager = manager
        self._verb = verb
        self._subject = words.listed(names) + place
        self._status = words.command("status" if names[1:] else f"status {names[0]}")
        self._id = os.urandom(_ID_CHARS).hex()[:_ID_CHARS]
        self._began_at = time.monotonic()
        self._printed: set[str] = set()

    @property
    def _seconds(self) -> float:
        return time.monotonic() - self._began_at

    def begin(self, fields: Fields, timeout: float) -> Deployment:
        """Start the operation, after any deployment that has the lock of one of its stacks."""
        fields = fields | {"id": self._id, "action": self._verb.upper(), "timeout_seconds": timeout}
        while True:
            response = StartDeploymentResponse(self._call("StartOperation", **fields))
            if not (other := response.other):
                return response.deployment
            obstacle = (
                f"{other.origin.author} is still changing {other.subject}; you can cancel that"
                f" with `swarmctl deployment cancel {other.id}`"
            )
            if timeout and self._seconds > timeout:
                raise SwarmError(f"nothing was changed: {obstacle}")
            self._notify(f"Waiting: {obstacle}")
            if other.detached:
                self._call("CancelDeployment", id=other.id, only_if_blocked=True)
            time.sleep(_POLL_SECONDS)

    def follow(self, deployment: Deployment) -> Deployment:
        """Wait for the end, and explain a delay."""
        try:
            while deployment.state == "RUNNING":
                version = deployment.meta.version.index
                response = GetDeploymentResponse(
                    self._call("GetDeployment", id=self._id, known_version=version)
                )
                deployment = response.deployment
                for entry in response.progress:
                    self._explain_delay(entry)
        except KeyboardInterrupt:
            self._notify(f"The {self._verb} continues in the background: see `{self._status}`")
            raise
        return deployment

    def _explain_delay(self, progress: Progress) -> None:
        reasons = words.brief_error("; ".join(progress.reasons))
        is_unusual = reasons or self._verb == "stop"
        if self._seconds > (_NOTICE_SECONDS if is_unusual else _SLOW_SECONDS):
            text = f"Waiting for {progress.service.spec.annotations.name} to {self._verb}"
            self._notify(f"{text}: {reasons}" if reasons else text)

    def report(self, deployment: Deployment) -> ExitStatus:
        for warning in deployment.warnings:
            echo_wrapped(warning, "Warning: ", err=True)
        if deployment.state != "SUCCEEDED":
            self._report_failure(deployment)
            return ExitStatus.FAILED
        if any(member.change != "NONE" for member in deployment.members):
            echo_wrapped(f"{_PAST[self._verb]} {self._subject} in {max(0.1, self._seconds):.1f} s")
            return ExitStatus.CLEAN
        remarks = [f"{item.name} {item.remark or 'is not running'}" for item in deployment.members]
        echo_wrapped(f"Nothing to {self._verb}: {words.listed(remarks)}")
        return ExitStatus.FAILED if self._verb == "restart" else ExitStatus.CLEAN

    def _report_failure(self, deployment: Deployment) -> None:
        if not deployment.failures:
            echo_wrapped(words.brief_error(deployment.cause), err=True)
        for failure in deployment.failures:
            echo_wrapped(words.brief_error(failure.message), err=True)
            for line in self._output_of(failure):
                echo_wrapped(line.expandtabs(), "  | ", err=True)
        if skipped := [member.name for member in deployment.members if member.pending]:
            self._notify(f"Not {_PAST[self._verb].lower()}: {', '.join(skipped)}")
        advice = f"see `{self._status}`"
        if deployment.members[0].change == "CREATE":
            advice = f"swarmd keeps trying until you run `{words.command(f'rm {self._subject}')}`"
        self._notify(f"Failed to {self._verb} {self._subject}: {advice}")

    def _output_of(self, failure: DeploymentFailure) -> Sequence[str]:
        """Return the stored output, or the current one if that was late or needs another role."""
        if not failure.task_id or list(failure.output) not in ([], ["REDACTED"]):
            return failure.output
        found = self._manager.call("Programs/ListPrograms", names=[failure.service])
        return [line.text for line in ListProgramsResponse(found).programs[0].details.output]

    def _notify(self, text: str) -> None:
        if text not in self._printed:
            self._printed.add(text)
            echo_wrapped(text, err=True)

    def _call(self, method: str, **request: Any) -> Fields:
        """Call a method that is safe to repeat, across a manager restart or a leader change."""
        deadline = time.monotonic() + _RECONNECT_SECONDS
        while True:
            try:
                return self._manager.call(f"Deployments/{method}", **request)
            except UnavailableError as error:
                if time.monotonic() > deadline:
                    raise SwarmError(f"the outcome is unknown: {error}") from error
                self._notify(f"Waiting up to {_RECONNECT_SECONDS:g} s for a manager: {error}")
            time.sleep(_POLL_SECONDS)
