"""The `swarmctl node add` command."""

from pathlib import Path

import click

from swarmd.api import nodes
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.commands.node.check import check_connectivity
from swarmd.ctl.output.render import echo_wrapped, warn_wrapped
from swarmd.ctl.output.table import printable
from swarmd.ctl.remote.hosts import parse_hosts
from swarmd.ctl.servers import setup
from swarmd.ctl.servers.addition import Addition
from swarmd.ctl.servers.packages import Package
from swarmd.errors import InvalidArgumentError
from swarmd.rules.display.words import counted


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl node add ssh://root@10.0.0.2 --package swarmd.deb
    swarmctl node add ssh://admin@10.0.0.3 --manager
    """,
)
@click.argument("address", metavar="ssh://[USER@]HOST[:PORT]")
@click.option("--manager", is_flag=True, help="Make the node a manager, and install etcd if needed")
@click.option(
    "--package",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Install swarmd from this local .deb or .tar.gz file",
)
@with_control
async def add(control: Control, address: str, manager: bool, package: Path | None) -> int:
    """Add a server to the cluster through SSH

    The user must be root, or have sudo without a password. The command joins the host, starts
    swarmd at boot, and checks the host and its connectivity. A rerun does only what is missing.
    """
    host, *others = parse_hosts([address])
    if others or host.socket:
        raise InvalidArgumentError(f"invalid host {address!r}: give one address, without a path")
    addition = Addition(control, host)
    node = await addition.run(Package.read(package) if package else None, manager=manager)
    name, role = display_name(node), "manager" if nodes.is_manager(node) else "worker"

    click.echo(printable(f"Checking {name} and its connectivity"), err=True)
    problems = await setup.find_problems(addition.shell)
    for problem in problems:
        echo_wrapped(problem["message"], f"{problem['severity'].capitalize()}: ", err=True)
        click.echo(printable(f"  Fix: {problem['fix']}"), err=True)  # unwrapped, for pasting
    members = await list_all(control, "node")
    status = await check_connectivity(control, list(filter(nodes.can_take_tasks, members)))
    status = status or any(problem["severity"] == "error" for problem in problems)

    managers = sum(map(nodes.is_manager, members))
    if manager:
        await _warn_about_managers(control, name, managers)
    size = f"{counted(len(members), 'node')} and {counted(managers, 'manager')}"
    if status:
        verdict = f"{name} is a {role}, but a check failed: fix that, and repeat this command"
    elif addition.has_changed:
        verdict = f"{name} is ready as a {role}: the cluster has {size}"
    else:
        verdict = f"{name} is already a {role}: nothing changed"
    click.echo(printable(verdict))
    return status


async def _warn_about_managers(control: Control, name: str, count: int) -> None:
    if count % 2 == 0:
        warn_wrapped(
            f"{count} managers tolerate no more failures than {count - 1}: add another one"
        )
    (cluster,) = await list_all(control, "cluster")
    if cluster.spec.encryption_config.auto_lock_managers:
        warn_wrapped(f"autolock is on: run `swarmd unlock` on {name} after each restart")
