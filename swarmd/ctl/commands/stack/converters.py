"""The commands swarmctl stack from-supervisor, from-systemd and from-crontab."""

import asyncio
import contextlib
import functools
import os
import socket
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click
import grpc

from swarmd.common.concurrency import time_limit
from swarmd.ctl.client.connection import connect, with_settings
from swarmd.ctl.client.resolve import SELF, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.completion import complete_files
from swarmd.ctl.importers import (
    crontab,
    owners,
    sources,
    supervisor,
    supervisor_file,
    systemd,
    systemd_file,
)
from swarmd.ctl.importers.draft import Draft, pinning_note
from swarmd.ctl.settings import Settings, current_settings
from swarmd.errors import SwarmError
from swarmd.rules.jobs import calendars
from swarmd.system import time_zone

_LOOKUP_SECONDS: Final = 5
_timezone_option: Final = click.option(
    "--timezone", default="", help="Time zone of the schedules [default: this host's]"
)


def _converter(convert: Callable[..., Draft]) -> Callable[..., None]:
    """Add the placement options to a command, and print its draft and warnings."""

    @click.option(
        "--node", default="", metavar="HOST", help="Pin services to this node [default: this host]"
    )
    @click.option("--no-pin", is_flag=True, help="Let services run on any node")
    @with_settings
    @functools.wraps(convert)
    def run(settings: Settings, node: str, no_pin: bool, **arguments: Any) -> None:
        if node and no_pin:
            raise click.UsageError("--node and --no-pin cannot be combined")
        try:
            draft = convert(**arguments)
        except OSError as error:
            raise click.ClickException(str(error)) from error
        for warning in draft.warnings():
            warn(warning)
        if not draft.services:
            warn("the input defines no programs or jobs to convert")
        elif not (node or no_pin):
            node = asyncio.run(_local_node_name(settings))
            click.echo(pinning_note(node), err=True)
        click.echo(draft.write(node), nl=False)

    return run


async def _local_node_name(settings: Settings) -> str:
    """Return the local manager's name, which --hostname may have changed, or the host name."""
    if settings.hosts:  # the converted files belong to this host, not to the remote manager
        return socket.gethostname()
    try:
        async with time_limit(_LOOKUP_SECONDS), connect(settings) as control:
            node = await resolve(control, "node", SELF)
    except (SwarmError, OSError, grpc.RpcError):
        return socket.gethostname()
    return str(node.description.hostname) or socket.gethostname()


def _timezone(name: str) -> str:
    """Return the given time zone or the system's."""
    if not (zone := name or time_zone.read()):
        raise click.UsageError("cannot determine this host's time zone: use --timezone")
    try:
        calendars.read_zone(zone)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--timezone") from error
    return zone


@click.command(
    "from-supervisor",
    cls=SwarmCommand,
    examples="""
    swarmctl stack from-supervisor /etc/supervisor/supervisord.conf > shop.yml
    swarmd deploy --name shop shop.yml
    """,
)
@click.argument("file", type=click.Path(path_type=Path), shell_complete=complete_files)
@click.option(
    "--run-as",
    default="",
    metavar="USER",
    help="User that supervisord runs as [default: the file's owner or the current user]",
)
@_converter
def from_supervisor(file: Path, run_as: str) -> Draft:
    """Convert a supervisord.conf to a Compose file"""
    owner = owners.resolve(run_as, file if os.access(file, os.F_OK) else None)
    old = state_dir = None
    if sys.platform == "linux":
        from swarmd.ctl.supervisord.local_node import find_state_dir  # noqa: PLC0415
        from swarmd.ctl.supervisord.unit import find_predecessor  # noqa: PLC0415
        from swarmd.ctl.supervisord.unit_conversion import convert  # noqa: PLC0415

        with contextlib.suppress(SwarmError):
            state_dir = find_state_dir(current_settings(click.get_current_context()))
        old = find_predecessor(file.absolute(), state_dir)
    seen = owners.basic_variables(owner.name, old.environment if old else {})
    config = supervisor_file.read(file, os.environ, seen)
    if old and old.has_system_unit:
        draft = convert(config, owner, old)
    else:
        draft = supervisor.convert(config, owner)
    click.echo(supervisor.NO_ENDPOINT_NOTE, err=True)
    return draft


@click.command(
    "from-systemd",
    cls=SwarmCommand,
    examples="""
    swarmctl stack from-systemd redis-server.service web.service > shop.yml
    swarmctl stack from-systemd /lib/systemd/system/backup.timer > nightly.yml
    """,
)
@click.argument("units", nargs=-1, required=True, type=click.Path(), shell_complete=complete_files)
@click.option(
    "--run-as",
    default="",
    metavar="USER",
    help="Convert the user units (systemctl --user) of this account",
)
@_timezone_option
@_converter
def from_systemd(units: tuple[str, ...], run_as: str, timezone: str) -> Draft:
    """Convert systemd services, timers and sockets to a Compose file

    Each unit is a file or the name of an installed unit. A timer or socket includes its service.
    """
    return systemd.convert(systemd_file.load_all(units, run_as), _timezone(timezone))


@click.command(
    "from-crontab",
    cls=SwarmCommand,
    examples="""
    crontab -l | swarmctl stack from-crontab - > nightly.yml
    swarmctl stack from-crontab /etc/cron.d/backup > nightly.yml
    """,
)
@click.argument("file", type=click.Path(allow_dash=True), shell_complete=complete_files)
@click.option(
    "--system/--user",
    default=None,
    help="Expect a user column in each entry; disable with --user "
    "[default: enabled for /etc/crontab and /etc/cron.d]",
)
@click.option(
    "--run-as",
    default="",
    metavar="USER",
    help="Owner of a user crontab [default: the file's owner or the current user]",
)
@_timezone_option
@_converter
def from_crontab(file: str, system: bool | None, run_as: str, timezone: str) -> Draft:
    """Convert a crontab to scheduled jobs in a Compose file"""
    if file == "-":
        path = None
        source = sources.decode("<stdin>", sys.stdin.buffer.read(sources.MAX_FILE_BYTES + 1))
        if not (system or run_as):
            run_as = owners.find_crontab(source.text)
    else:
        path = Path(file).absolute()
        source = sources.read(Path(file))
        if system is None:
            system = path.match("etc/crontab") or path.match("cron.d/*")
        if not system and any(map(path.match, ("crontabs/*", "spool/cron/*", "cron/tabs/*"))):
            run_as = run_as or path.name
    if system and run_as:
        raise click.UsageError("--run-as does not apply to a system crontab, which names its users")
    owner = None if system else owners.resolve(run_as, path)
    return crontab.convert(source, _timezone(timezone), owner)
