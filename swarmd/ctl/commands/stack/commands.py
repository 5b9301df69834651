"""swarmctl stack: services, networks, secrets and configs of a compose file, as one."""

import asyncio
import os
import sys
from collections import Counter
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final

import click

from swarmd import api
from swarmd.api import images, nodes
from swarmd.api.labels import STACK
from swarmd.api.words import counted
from swarmd.clock import time_limit
from swarmd.ctl.click_extensions import AliasedGroup, LazyCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.image_digests import RESOLVE_IMAGE_ENV
from swarmd.ctl.client.references import find_registry_auth
from swarmd.ctl.client.resolve import display_name, list_all, list_labelled, list_tasks
from swarmd.ctl.commands.service.listing import FILTERS, show_services
from swarmd.ctl.commands.stack.deploy import (
    KINDS,
    dependents_first,
    deploy,
    list_stack_objects,
    network_warnings,
    remove,
)
from swarmd.ctl.completion import complete_files
from swarmd.ctl.compose import host_services
from swarmd.ctl.compose.network_support import excluded_node_warnings, with_cluster_networks
from swarmd.ctl.compose.project import LoadContext, Project, load, read_file
from swarmd.ctl.compose.stack import Stack, build_stack
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.ctl.compose.yaml_writer import with_absolute_paths, write
from swarmd.ctl.output.filtering import apply_filters, filter_option
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import quiet_option
from swarmd.ctl.output.rows import natural_sort_key
from swarmd.ctl.output.table import printable
from swarmd.ctl.output.task_table import ps_options, show_ps
from swarmd.ctl.rollout.advice import check_constraints, check_listen_addresses
from swarmd.ctl.rollout.converge import converge, watch_changes
from swarmd.ctl.values import Strings, flatten
from swarmd.errors import SwarmError

Command = Callable[..., Any]
_STDIN: Final = "-"
_LOOK_AGAIN_SECONDS: Final = 5.0
_ALIASES: Final = {"up": "deploy", "down": "remove"}
_TITLES: Final = {"Name": "NAME", "Services": "SERVICES"}
_files_option: Final = click.option(
    "-c",
    "--compose-file",
    "files",
    type=Strings(),
    multiple=True,
    required=True,
    shell_complete=complete_files,
    help="Compose file, or - for standard input; may be given again, the later over the earlier",
)


def _waiting_options(*, detached: bool, about: str) -> Callable[[Command], Command]:
    detach = click.option("-d", "--detach/--no-detach", default=detached, help=about)
    timeout = click.option(
        "--timeout",
        "most_seconds",
        type=click.FloatRange(min=0, min_open=True),
        help="Longest time to wait, in seconds (default: as long as it takes)",
    )
    return lambda command: detach(timeout(command))


class _StackGroup(AliasedGroup):
    """Also knows the commands by the names that Compose gives them."""

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        return super().get_command(ctx, _ALIASES.get(cmd_name, cmd_name))


_LATE: Final = {
    "from-supervisor": LazyCommand(
        "swarmd.ctl.importers.commands",
        "Show a supervisord.conf as a compose file",
        "From other process managers",
        "from_supervisor",
    ),
    "from-systemd": LazyCommand(
        "swarmd.ctl.importers.commands",
        "Show systemd's services and timers as a compose file",
        "From other process managers",
        "from_systemd",
    ),
    "from-crontab": LazyCommand(
        "swarmd.ctl.importers.commands",
        "Show the lines of a crontab as jobs in a compose file",
        "From other process managers",
        "from_crontab",
    ),
}


@click.group(cls=_StackGroup, late=_LATE)
def stack() -> None:
    """Stack management: compose files, deployed"""


@stack.command(
    "deploy",
    examples="""
    swarmctl stack deploy -c compose.yml shop
    swarmctl stack deploy -c compose.yml -c compose.production.yml --prune shop
    """,
)
@click.argument("name", metavar="STACK")
@_files_option
@click.option("--prune", is_flag=True, help="Remove services that the files do not have any more")
@click.option(
    "--with-registry-auth",
    is_flag=True,
    help="Give the nodes what your docker config has for the images' registries",
)
@click.option(
    "--resolve-image",
    type=click.Choice(("always", "changed", "never")),
    default="always",
    show_default=True,
    envvar=RESOLVE_IMAGE_ENV,
    show_envvar=True,
    help="When to ask the registry which image a tag means",
)
@click.option("-q", "--quiet", is_flag=True, help="Say nothing but errors and warnings")
@_waiting_options(detached=False, about="Do not wait until the services are as asked")
@with_control
async def deploy_command(
    control: Control,
    name: str,
    files: tuple[tuple[str, ...], ...],
    *,
    prune: bool,
    with_registry_auth: bool,
    resolve_image: str,
    quiet: bool,
    detach: bool,
    most_seconds: float | None,
) -> int:
    """Make a stack so, new or there already, and wait until its services run"""
    members = await list_all(control, "node")
    around = with_cluster_networks(_surroundings(flatten(files)), members)
    wanted = await asyncio.to_thread(_read_stack, name, flatten(files), around)
    for notice in (*wanted.notices, *excluded_node_warnings(wanted, members)):
        click.echo(f"warning: {printable(notice)}", err=True)
    credentials: dict[str, str] = {}
    if with_registry_auth:
        used = {spec.task.container.image for spec in wanted.services.values()}
        for image in filter(lambda one: not images.is_host(one), used):
            credentials[image] = await asyncio.to_thread(find_registry_auth, image)
            if not credentials[image]:
                click.echo(f"warning: --with-registry-auth: no login for {image}", err=True)
    say = (lambda _: None) if quiet else click.echo
    services = await deploy(
        control,
        wanted,
        prune=prune,
        credentials=credentials,
        resolve_image=resolve_image,
        say=say,
    )
    for warning in network_warnings(wanted, await list_stack_objects(control, "network", name)):
        click.echo(f"warning: {printable(warning)}", err=True)
    for title, spec in wanted.services.items():
        missing = await check_constraints(control, spec.task.placement)
        for doubt in (*missing, *await check_listen_addresses(control, spec)):
            click.echo(f"warning: {title}: {doubt}", err=True)
    return 0 if detach else await converge(control, services, most_seconds, quiet=quiet)


def _read_stack(name: str, files: list[str], around: LoadContext) -> Stack:
    project = _read_project(files, around)
    found = build_stack(name, project, around)
    host_services.check(found, project, around)
    return found


def _surroundings(files: list[str]) -> LoadContext:
    """Paths count from the first file's directory; from this one for standard input."""
    if not files:
        raise click.BadParameter("the file name is empty", param_hint="--compose-file")
    first = Path.cwd() if files[0] == _STDIN else Path(files[0]).absolute().parent
    return LoadContext(first, os.environ, read_file)


def _read_project(files: list[str], around: LoadContext, *, interpolate: bool = True) -> Project:
    contents = []
    for file in files:
        try:
            data = _read_stdin() if file == _STDIN else read_file(Path(file))
        except OSError as error:
            raise SwarmError(f"cannot read {file}: {error.strerror}") from error
        contents.append(("standard input" if file == _STDIN else file, data))
    return load(contents, around, interpolate=interpolate)


def _read_stdin() -> bytes:
    return sys.stdin.buffer.read(MAX_FILE_BYTES + 1)


@stack.command(
    examples="swarmctl stack config -c compose.yml -c compose.production.yml | "
    "swarmctl stack deploy -c - shop"
)
@_files_option
@click.option("--skip-interpolation", is_flag=True, help="Leave variables as they are written")
def config(files: tuple[tuple[str, ...], ...], *, skip_interpolation: bool) -> None:
    """Show the files as one, merged and filled in"""
    names = flatten(files)
    around = _surroundings(names)
    try:
        project = _read_project(names, around, interpolate=not skip_interpolation)
    except SwarmError as error:
        raise click.ClickException(str(error)) from error
    for notice in project.notices:
        click.echo(f"warning: {notice}", err=True)
    value = project.value
    if around.directory != Path.cwd() and not skip_interpolation:
        value = with_absolute_paths(value, around)
    click.echo(write(value, escape=not skip_interpolation), nl=False)


@stack.command()
@list_format_option
@with_control
async def ls(control: Control, form: str) -> None:
    """List stacks"""
    if form == "proto":
        raise click.BadParameter("a stack is not an API object; use json", param_hint="--format")
    found = await list_labelled(control, "service", {STACK: ""})
    counts = Counter(one.spec.annotations.labels[STACK] for one in found)
    rows = [
        {"Name": name, "Services": str(counts[name])}
        for name in sorted(counts, key=natural_sort_key)
    ]
    show_list(form, _TITLES, rows)


@stack.command("ps")
@click.argument("name", metavar="STACK")
@ps_options
@with_control
async def ps_command(control: Control, name: str, **flags: Any) -> None:
    """List the tasks of a stack"""
    services = await list_stack_objects(control, "service", name)
    service_ids = [one.id for one in services.values()]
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
    control: Control, name: str, filters: tuple[str, ...], quiet: bool, form: str
) -> None:
    """List the services of a stack"""
    found = await list_stack_objects(control, "service", name)
    if not found:
        click.echo(f"Nothing found in stack: {name}", err=True)
        return
    wanted = apply_filters(list(found.values()), filters, FILTERS)
    await show_services(control, wanted, form=form, quiet=quiet)


@stack.command("remove")
@click.argument("names", metavar="STACK...", nargs=-1, required=True)
@_waiting_options(detached=True, about="Do not wait until the tasks have ended")
@with_control
async def remove_command(
    control: Control, names: tuple[str, ...], *, detach: bool, most_seconds: float | None
) -> int:
    """Remove stacks: services, secrets, configs and networks"""
    status = 0
    detach = detach and most_seconds is None  # --timeout implies waiting
    for name in names:
        found = {kind: await list_stack_objects(control, kind, name) for kind in KINDS}
        if not any(found.values()):
            click.echo(f"Nothing found in stack: {name}", err=True)
        for together in dependents_first(found.pop("service")):
            for one in together:
                status |= await _remove(control, "service", one)
            if not detach:
                status |= await _wait_ended(control, [one.id for one in together], most_seconds)
        for kind, there in found.items():
            for _, one in sorted(there.items()):
                status |= await _remove(control, kind, one)
    return status


async def _remove(control: Control, kind: str, one: Any) -> int:
    """Remove the rest even where one object cannot be removed."""
    try:
        await remove(control, kind, one, click.echo)
    except SwarmError as error:
        click.echo(str(error), err=True)
        return 1
    return 0


async def _wait_ended(control: Control, service_ids: list[str], most_seconds: float | None) -> int:
    """Wait until none of the tasks runs on a node that can be reached."""
    left: list[api.Task] = []
    announced = False
    try:
        async with time_limit(most_seconds), watch_changes(control, service_ids) as changed:
            while True:
                changed.clear()
                found = await list_tasks(control, service_ids=service_ids)
                left = [one for one in found if one.status.state <= api.TaskState.RUNNING]
                down = {one.id: display_name(one) for one in await _down_nodes(control, left)}
                if all(one.node_id in down for one in left):
                    _tell_unreachable(left, sorted(set(down.values())))
                    return 0
                try:
                    await asyncio.wait_for(changed.wait(), _LOOK_AGAIN_SECONDS)
                except TimeoutError:  # no task changed; but a node may be down meanwhile
                    if not announced:
                        click.echo(f"Waiting for {counted(len(left), 'task')} to stop", err=True)
                        announced = True
    except TimeoutError:
        click.echo(f"{counted(len(left), 'task')} did not end within {most_seconds:g} s", err=True)
        return 1


async def _down_nodes(control: Control, tasks: list[api.Task]) -> list[api.Node]:
    wanted = {one.node_id for one in tasks}
    found = await list_all(control, "node") if wanted else []
    return [one for one in found if one.id in wanted and nodes.is_down(one)]


def _tell_unreachable(left: list[api.Task], names: list[str]) -> None:
    if left:
        where, count = ", ".join(names), counted(len(left), "task")
        click.echo(f"Warning: {where} cannot be reached, and {count} may run on there", err=True)
