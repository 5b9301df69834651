"""The `swarmctl node roll` command."""

import re
import shlex
from pathlib import Path
from typing import Any, Final

import click

from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.timeouts import Timeout
from swarmd.ctl.servers.packages import Package
from swarmd.ctl.servers.roll.job import Job

_REBOOT: Final = re.compile(
    r"(^|[;&|\n])\s*(sudo +)?(\S*/)?((systemctl +)?reboot|shutdown +-r)($|[\s;&|])"
)


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl node roll --reboot --dry-run
    swarmctl node roll --reboot -- 'apt-get update && apt-get -y --with-new-pkgs upgrade'
    swarmctl node roll --package swarmd_0.9.0_amd64.deb
    """,
)
@click.argument("words", metavar="[-- COMMAND]", nargs=-1)
@click.option("--reboot", is_flag=True, help="Drain each node first, and reboot it afterwards")
@click.option(
    "--package",
    type=click.Path(path_type=Path),
    metavar="FILE",
    help="Install this package or bundle of swarmd, and switch to it without restarting tasks",
)
@click.option("--before", metavar="COMMAND", default="", help="Run this locally before each node")
@click.option("--after", metavar="COMMAND", default="", help="Run this locally after each node")
@click.option(
    "--timeout",
    "timeout_seconds",
    type=Timeout(),
    default="15m",
    show_default=True,
    help="Maximum time for each wait, such as a drain or a reboot",
)
@click.option("--dry-run", is_flag=True, help="Check the hosts and show the plan")
@click.option(
    "-y", "--yes", "may_lose_quorum", is_flag=True, help="Do not ask before the quorum is lost"
)
@with_control
async def roll(
    control: Control, words: tuple[str, ...], package: Path | None, dry_run: bool, **flags: Any
) -> None:
    """Patch, upgrade or reboot every node in turn

    COMMAND runs as root through SSH. A single argument is a shell command. The roll waits for the
    services after each node, and stops at the first failure. Run it again to resume.

    The commands of --before and --after get the variables NODE_NAME and NODE_ADDRESS.
    """
    from swarmd.ctl.servers.roll import runner  # noqa: PLC0415 - deferred for startup time

    command = words[0].strip() if len(words) == 1 else shlex.join(words)
    if not (command or package or flags["reboot"]):
        raise click.UsageError("specify a command, --package or --reboot")
    if _REBOOT.search(command):
        raise click.UsageError("the command would reboot a node unchecked: use --reboot instead")
    job = Job(command, Package.read(package) if package else None, **flags)
    await runner.roll(control, job, dry_run=dry_run)
