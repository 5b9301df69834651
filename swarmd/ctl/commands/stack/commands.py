"""The `swarmctl stack` command group and its listings."""

from collections import Counter
from typing import Any, Final

import click

from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_labelled, list_stack_objects, list_tasks
from swarmd.ctl.command_line.click_extensions import AliasedGroup, LazyCommand
from swarmd.ctl.commands.service.listing import FILTERS, show_services
from swarmd.ctl.output.filtering import apply_filters, filter_option
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import quiet_option
from swarmd.ctl.views.rows import natural_sort_key
from swarmd.ctl.views.task_table import ps_options, show_ps
from swarmd.errors import SwarmError
from swarmd.rules.labels import STACK

_ALIASES: Final = {"up": "deploy", "down": "remove"}
_TITLES: Final = {"Name": "NAME", "Services": "SERVICES"}


class _StackGroup(AliasedGroup):
    """A command group that also accepts Compose's `up` and `down` as aliases."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, _ALIASES.get(cmd_name, cmd_name))


_FILES: Final = "swarmd.ctl.commands.stack.files"
_RELEASES: Final = "swarmd.ctl.commands.stack.releases"
_STOPPING: Final = "swarmd.ctl.commands.stack.stopping"
_LAZY_COMMANDS: Final = {
    "deploy": LazyCommand(
        _FILES, "Create or update a stack and wait for it to converge", attribute="deploy_command"
    ),
    "config": LazyCommand(_FILES, "Print the merged Compose files with variables substituted"),
    "remove": LazyCommand(
        "swarmd.ctl.commands.stack.remove",
        "Remove stacks with their services, secrets, configs and networks",
        attribute="remove_command",
    ),
    "logs": LazyCommand(
        "swarmd.ctl.commands.stack.logs", "Show the logs of all services of a stack"
    ),
    "history": LazyCommand(_RELEASES, "List the revisions of a stack"),
    "rollback": LazyCommand(_RELEASES, "Roll back all services of a stack"),
    "stop": LazyCommand(_STOPPING, "Stop the services of a stack without removing them"),
    "start": LazyCommand(_STOPPING, "Start the stopped services of a stack"),
    "restart": LazyCommand("swarmd.ctl.commands.stack.restart", "Restart the services of a stack"),
    "from-supervisor": LazyCommand(
        "swarmd.ctl.commands.stack.converters",
        "Convert a supervisord.conf to a Compose file",
        "Migration",
        "from_supervisor",
    ),
    "from-systemd": LazyCommand(
        "swarmd.ctl.commands.stack.converters",
        "Convert systemd services and timers to a Compose file",
        "Migration",
        "from_systemd",
    ),
    "from-crontab": LazyCommand(
        "swarmd.ctl.commands.stack.converters",
        "Convert a crontab to scheduled jobs in a Compose file",
        "Migration",
        "from_crontab",
    ),
}


@click.group(cls=_StackGroup, lazy_commands=_LAZY_COMMANDS)
def stack() -> None:
    """Manage stacks defined in Compose files"""


@stack.command()
@list_format_option
@with_control
async def ls(control: Control, output_format: str) -> None:
    """List stacks"""
    if output_format == "proto":
        raise click.BadParameter("a stack is not an API object; use json", param_hint="--format")
    services = await list_labelled(control, "service", {STACK: ""})
    counts = Counter(service.spec.annotations.labels[STACK] for service in services)
    rows = [
        {"Name": name, "Services": str(counts[name])}
        for name in sorted(counts, key=natural_sort_key)
    ]
    show_list(output_format, _TITLES, rows)


@stack.command("ps")
@click.argument("name", metavar="STACK")
@ps_options
@with_control
async def ps_command(control: Control, name: str, **flags: Any) -> None:
    """List the tasks of a stack"""
    services = await list_stack_objects(control, "service", name)
    service_ids = [service.id for service in services.values()]
    tasks = await list_tasks(control, service_ids=service_ids) if service_ids else []
    if not tasks:
        raise SwarmError(f"nothing found in stack: {name}")
    await show_ps(control, tasks, **flags)


@stack.command("services")
@click.argument("name", metavar="STACK")
@filter_option(FILTERS)
@quiet_option
@list_format_option
@with_control
async def services_command(
    control: Control, name: str, filters: tuple[str, ...], quiet: bool, output_format: str
) -> None:
    """List the services of a stack"""
    services = await list_stack_objects(control, "service", name)
    if not services:
        click.echo(f"Nothing found in stack: {name}", err=True)
        return
    matching = apply_filters(list(services.values()), filters, FILTERS)
    await show_services(control, matching, output_format=output_format, quiet=quiet)
