"""The `start`, `stop` and `restart` commands."""

import os
import sys
from collections.abc import Sequence
from typing import Final, NoReturn

import click
from click.core import ParameterSource

from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.timeouts import OPTIONAL_TIMEOUT
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.daily.following import Operation
from swarmd.ctl.json_base import Fields
from swarmd.ctl.json_client import Manager, connect, names_argument, reporting_errors
from swarmd.ctl.json_messages import GetTargetsResponse, Target
from swarmd.ctl.output.render import daily_command, echo_wrapped
from swarmd.ctl.settings import Settings, current_settings
from swarmd.errors import ExitStatus, UnknownNameError
from swarmd.rules.display import words
from swarmd.state import locations

PROGRAM_LINE: Final = "swarmd.program_line"
"""The `Context.meta` key of the arguments after `--`."""
_OPTIONS: Final = "swarmd.service_options"
_FLAGS: Final = "swarmd.service_flags"
_USAGE: Final = "start NAME -- COMMAND"
_MAX_SECONDS: Final = 1e9


class StartCommand(SwarmCommand):
    """A command that keeps the arguments after `--` and the flags of services apart from its own.

    Those flags take longer to load than the command takes without them.
    """

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            args, ctx.meta[PROGRAM_LINE] = args[: args.index("--")], args[args.index("--") + 1 :]
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption:
            options = self.load_service_options(ctx)
        rest = super().parse_args(ctx, args)
        values = {option.name: ctx.params.pop(option.name) for option in options}
        ctx.meta[_FLAGS] = {
            name: value
            for name, value in values.items()
            if ctx.get_parameter_source(name) is ParameterSource.COMMANDLINE
        }
        if ctx.meta[_FLAGS] and PROGRAM_LINE not in ctx.meta:
            given = (item for item in options if item.name in ctx.meta[_FLAGS])
            flag = next(text for text in next(given).opts if text.startswith("--"))
            ctx.fail(f"{flag} needs the command too: `{daily_command(_USAGE)}`.")
        return rest

    def load_service_options(self, ctx: click.Context) -> list[click.Parameter]:
        from swarmd.ctl.daily.start_flags import load_options  # noqa: PLC0415

        own = {flag for param in super().get_params(ctx) for flag in param.opts}
        options: list[click.Parameter] = ctx.meta.setdefault(_OPTIONS, load_options(own))
        return options

    def get_params(self, ctx: click.Context) -> list[click.Parameter]:
        return [*super().get_params(ctx), *ctx.meta.get(_OPTIONS, ())]

    def format_options(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the common flags of services, and then those of `shown_params`."""
        common = self.load_service_options(ctx)
        brief = SwarmCommand(self.name, params=[*common, *self.shown_params()])
        brief.format_options(ctx, formatter)

    def shown_params(self) -> list[click.Parameter]:
        return self.params


@click.command(
    cls=StartCommand,
    examples="""
    swarmctl start site -- npm start
    swarmctl start site --env-file .env -- npm start
    swarmctl start all
    """,
)
@names_argument("NAME... [-- COMMAND...]")
@OPTIONAL_TIMEOUT
def start(names: tuple[str, ...], timeout_seconds: float | None) -> None:
    """Start programs, or keep a command running

    NAME is a stack, a service, a replica or `all`.

    A command runs on this server, in this directory and as this user. It gets this shell's PATH,
    and no other variable. To change the program, repeat this with another command or more options.
    """
    run("start", names, timeout_seconds)


@click.command(cls=SwarmCommand, examples="swarmctl stop worker")
@names_argument("NAME...")
@OPTIONAL_TIMEOUT
def stop(names: tuple[str, ...], timeout_seconds: float | None) -> None:
    """Stop programs until you start them again

    NAME is a stack, a service, a replica or `all`. Programs stop before their dependencies.
    """
    run("stop", names, timeout_seconds)


@click.command(cls=SwarmCommand, examples="swarmctl restart web\nswarmctl restart web.2")
@names_argument("NAME...")
@OPTIONAL_TIMEOUT
def restart(names: tuple[str, ...], timeout_seconds: float | None) -> None:
    """Restart programs

    NAME is a stack, a service, a replica or `all`. A stopped program that you name starts, and a
    job that you name runs. If that job is stopped, its schedule also resumes.
    """
    run("restart", names, timeout_seconds)


def run(verb: str, names: Sequence[str], timeout_seconds: float | None) -> NoReturn:
    """Run an operation, print its outcome and exit."""
    ctx, timeout = click.get_current_context(), min(timeout_seconds or 0, _MAX_SECONDS)
    settings, line = current_settings(ctx), ctx.meta.get(PROGRAM_LINE)
    with reporting_errors():
        if line is not None:
            if not line or len(names) != 1 or not names[0].strip():
                ctx.fail(f"Expected `{daily_command(_USAGE)}`.")
            if settings.hosts:
                ctx.fail("A command runs on this host, so it cannot be sent to a remote cluster.")
            sys.exit(_start_program(settings, names[0], line, ctx.meta.get(_FLAGS, {}), timeout))
        with connect(settings) as manager:
            found = _find(manager, verb, names)
            if not any(target.service_ids for target in found.targets):
                echo_wrapped(f"Nothing to {verb}: there are no programs")
                sys.exit(ExitStatus.CLEAN)
            place = f" through {found.hostname}" if settings.hosts and found.hostname else ""
            subject = words.listed([target.name for target in found.targets]) + place
            operation = Operation(manager, verb, subject, names, timeout)
            deployment = operation.begin(_select(found.targets)).deployment
            sys.exit(operation.report(operation.follow(deployment)))


def _start_program(
    settings: Settings, name: str, line: Sequence[str], given: Fields, timeout: float
) -> ExitStatus:
    """Create or change the program of `start NAME -- COMMAND`."""
    from swarmd.ctl.daily.new_program import NewProgram  # noqa: PLC0415 - slow to import

    program, flags = NewProgram(name, line, given.get("dir", "")), None
    if given:
        from swarmd.ctl.daily.start_flags import StartFlags  # noqa: PLC0415

        flags = StartFlags(given)
    own_path = flags.path if flags else None
    if settings.first_start is not None:
        program.find_executable(own_path)  # a mistake must not leave a node behind
        _start_node(settings.first_start)
    with connect(settings) as manager:
        node = _find(manager, "start", ())
        spec = program.read_spec(manager, node.node_id)
        if flags:
            spec = flags.apply(spec, settings, is_new=not program.current)
        program.set_command(spec, has_own_path=bool(own_path))
        operation = Operation(
            manager, "start", name, [name], timeout, is_quiet=given.get("quiet", False)
        )
        response = operation.begin(program.request(spec))
        if not operation.is_quiet:
            program.show(spec, response.differences, node.hostname or "this server")
        if "dir" not in given:
            program.warn_about_link(spec)
        if not program.current and settings.first_start is None:
            _warn_about_boot(settings)
        if given.get("detach"):
            return ExitStatus.CLEAN
        return operation.report(operation.follow(response.deployment), shows_output=True)


def _start_node(arguments: Sequence[str]) -> None:
    """Run `swarmd start`, and exit if it fails."""
    import subprocess  # noqa: PLC0415 - slow to import

    from swarmd.launcher import swarmd_command  # noqa: PLC0415

    command = [*swarmd_command(), "start", *arguments]
    if status := subprocess.call(command, stdout=subprocess.DEVNULL):  # noqa: S603
        sys.exit(status)
    echo_wrapped("Started swarmd")


def _warn_about_boot(settings: Settings) -> None:
    if os.geteuid() and settings.socket == locations.personal().socket:
        from swarmd.ctl.boot import boot_advice  # noqa: PLC0415 - not needed with a system node

        if warning := boot_advice.personal_warning():
            warn(warning)


def _find(manager: Manager, verb: str, names: Sequence[str]) -> GetTargetsResponse:
    try:
        return GetTargetsResponse(manager.call("Programs/GetTargets", names=names))
    except UnknownNameError as error:
        if verb != "start":
            raise
        usage = daily_command(_USAGE)
        raise UnknownNameError(f"{error}\nTo add a program, run `{usage}`") from error


def _select(targets: Sequence[Target]) -> Fields:
    fields: Fields = {"stacks": [], "service_ids": [], "task_ids": [], "all_service_ids": []}
    for target in targets:
        if target.is_stack:
            fields["stacks"].append(target.name)
        elif target.task_id:
            fields["task_ids"].append(target.task_id)
        else:
            fields["all_service_ids" if target.is_all else "service_ids"] += target.service_ids
    return fields
