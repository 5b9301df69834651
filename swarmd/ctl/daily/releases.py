"""The `rollback` and `rm` commands."""

import click

from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.programs import read_names
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.timeouts import OPTIONAL_TIMEOUT
from swarmd.ctl.commands.service.releases import roll_back_service
from swarmd.ctl.commands.service.waiting import wait_for
from swarmd.ctl.commands.stack.releases import roll_back_stack
from swarmd.ctl.json_client import complete_names, names_argument
from swarmd.ctl.output.render import daily_command, echo_wrapped
from swarmd.ctl.rollout import unmanaged_code
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.stacks.removal import remove
from swarmd.ctl.supervisord import detection
from swarmd.errors import (
    ExitStatus,
    InvalidArgumentError,
    UnknownNameError,
)
from swarmd.rpc import rollbacks
from swarmd.rules.display import words
from swarmd.rules.program_names import Match, name_of


def _parse_revision(ctx: click.Context, param: click.Parameter, text: str | None) -> object:
    return text if text in (None, "supervisord") else click.IntRange(min=1)(text, param, ctx)


@click.command(cls=SwarmCommand, examples="swarmctl rollback shop\nswarmctl rollback --to 3 web")
@click.argument("name", shell_complete=complete_names)
@click.option(
    "--to",
    "revision",
    metavar="REVISION",
    callback=_parse_revision,
    help="Restore the revision with this number, or `supervisord` for the one that swarmd replaced",
)
@OPTIONAL_TIMEOUT
@with_control
async def rollback(
    control: Control, name: str, revision: int | str | None, timeout_seconds: float | None
) -> int:
    """Return to the previous release

    NAME is a stack or a service. Releases that have failed are skipped.
    """
    names = await read_names(control)
    if isinstance(revision, str):
        detection.require_local(control.settings)
        from swarmd.ctl.supervisord.move import go_back, start_left_behind  # noqa: PLC0415 - slow

        try:
            match = _whole(names.resolve(name), "rolled back")
        except UnknownNameError:
            if await start_left_behind(control, name):
                return 0
            raise
        return await go_back(control, match.name)
    match = _whole(names.resolve(name), "rolled back")
    if match.is_stack:
        options = Options(
            timeout_seconds=timeout_seconds, lock_timeout=timeout_seconds, is_daily=True
        )
        return await roll_back_stack(control, match.name, revision or 0, options)
    if revision is None:
        await rollbacks.find_release(control.releases, match.services[0])
    target, changes = await roll_back_service(control, match.services[0], revision)
    status = await wait_for(control, changes, Options(timeout_seconds=timeout_seconds))
    if status is None:
        return 0
    if not target:
        echo_wrapped(f"Nothing to roll back: {match.name} is unchanged", err=bool(status))
        return status
    outcome = "Did not finish rolling back" if status else "Rolled back"
    echo_wrapped(f"{outcome} {match.name} to {target}", err=bool(status))
    if not status and (note := unmanaged_code.describe_rollback(item.service for item in changes)):
        echo_wrapped(note)
    return status


@click.command(cls=SwarmCommand, examples="swarmctl rm bot\nswarmctl rm shop_worker")
@names_argument("NAME...")
@OPTIONAL_TIMEOUT
@with_control
async def rm(control: Control, names: tuple[str, ...], timeout_seconds: float | None) -> int:
    """Stop and remove programs

    NAME is the full name of a stack or a service. A stack's secrets, configs and networks are
    removed with it. Data directories and volumes are kept.
    """
    known = await read_names(control)
    matches = [_whole(known.resolve(name, exact=True), "removed") for name in dict.fromkeys(names)]
    stacks = [match.name for match in matches if match.is_stack]
    services = [match.services[0] for match in matches if not match.is_stack]
    options = Options(quiet=not stacks, timeout_seconds=timeout_seconds)
    if (status := await remove(control, stacks, services, options)) == ExitStatus.INTERRUPTED:
        return status
    subject = words.listed([match.name for match in matches])
    echo_wrapped(
        f"{'Did not finish removing' if status else 'Removed'} {subject}", err=bool(status)
    )
    return status


def _whole(match: Match, action: str) -> Match:
    if match.services[1:] and not match.is_stack:
        names = words.listed([name_of(service) for service in match.services])
        raise InvalidArgumentError(f"{match.name} is a group: name its stack, or one of {names}")
    if match.replica:
        raise InvalidArgumentError(
            f"{match.name} is a replica, which cannot be {action} alone: name"
            f" {name_of(match.services[0])}, or run `{daily_command(f'stop {match.name}')}`"
        )
    return match
