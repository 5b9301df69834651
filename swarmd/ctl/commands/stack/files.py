"""The `swarmctl stack deploy` and `config` commands, which read Compose files."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click

from swarmd.api import images
from swarmd.api.networks import NODES
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.protos.revisions_pb2 import FileChoices
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.image_digests import RESOLVE_IMAGE_ENV
from swarmd.ctl.client.references import find_registry_auth
from swarmd.ctl.client.resolve import list_all, list_stack_objects
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.completion import complete_files
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.network_support import excluded_node_warnings, with_cluster_networks
from swarmd.ctl.compose.project import LoadContext, Project, load_documents
from swarmd.ctl.compose.stack import Stack, build_stack
from swarmd.ctl.compose.yaml_writer import with_absolute_paths, write
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.options import Options, deployment_options
from swarmd.ctl.stacks import (
    attempts,
    kept_defaults,
    limited,
    linked_paths,
    new_programs,
    obsolete,
    readings,
    rollout,
)
from swarmd.ctl.stacks.deploy import DeploySettings
from swarmd.ctl.stacks.sources import Sources, as_text
from swarmd.ctl.supervisord import detection
from swarmd.ctl.values import Strings, flatten
from swarmd.errors import InvalidArgumentError, SwarmError
from swarmd.rules import labels
from swarmd.rules.runtime import host_tasks
from swarmd.rules.settings import spec_defaults
from swarmd.rules.settings.node_reports import wait_for_reports
from swarmd.rules.settings.spec_defaults import Source

_files_option: Final = click.option(
    "-c",
    "--compose-file",
    "files",
    type=Strings(),
    multiple=True,
    required=True,
    shell_complete=complete_files,
    help="Compose file, or - for standard input (repeatable; later files override earlier ones)",
)
_env_files_option: Final = click.option(
    "--env-file",
    "env_paths",
    metavar="FILE",
    multiple=True,
    shell_complete=complete_files,
    help="Read variables for the Compose files from a .env file (repeatable; the environment"
    " overrides them)",
)
_COMPOSE_KEYS: Final = {
    "args": "command",
    "capability_add": "cap_add",
    "capability_drop": "cap_drop",
    "dir": "working_dir",
    "dns_config": "dns",
    "env": "environment",
    "hosts": "extra_hosts",
    "log_driver": "logging",
    "mounts": "volumes",
    labels.PORT: "labels",
    "privileges.credential_spec": "credential_spec",
}
"""The Compose key for each spec field that has a different name."""
_DEPLOY_OPTIONS: Final = (
    _env_files_option,
    click.option(
        "--prune", is_flag=True, help="Remove services that are no longer in the Compose files"
    ),
    click.option(
        "--empty-data", is_flag=True, help="Start new data directories empty, even after a rename"
    ),
    click.option(
        "--with-registry-auth",
        is_flag=True,
        help="Send your `docker login` credentials to the nodes",
    ),
    click.option(
        "--resolve-image",
        type=click.Choice(("always", "changed", "never")),
        default="always",
        show_default=True,
        envvar=RESOLVE_IMAGE_ENV,
        show_envvar=True,
        help="When to pin image tags to digests",
    ),
    click.option(
        "--dry-run",
        is_flag=True,
        help="Show what would change and which tasks would be replaced, and change nothing",
    ),
)


def deploy_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the flags that `deploy` and `stack deploy` share."""
    for option in reversed(_DEPLOY_OPTIONS):
        command = option(command)
    return command


@click.command(
    "deploy",
    cls=attempts.DeployCommand,
    examples="""
    swarmctl stack deploy -c compose.yml shop
    swarmctl stack deploy -c compose.yml -c compose.production.yml --prune shop
    swarmctl stack deploy -c compose.yml --dry-run shop
    """,
)
@click.argument("name", metavar="STACK")
@_files_option
@deploy_options
@click.option(
    "--rollback-on-failure",
    is_flag=True,
    help="Roll back the whole stack if a service fails or --timeout expires",
)
@deployment_options
@with_control
async def deploy_command(
    control: Control,
    name: str,
    files: tuple[tuple[str, ...], ...],
    env_paths: tuple[str, ...],
    **flags: Any,
) -> int:
    """Create or update a stack and wait for it to converge

    The leader runs the deployment, so it continues if this command is interrupted. If another
    deployment of the stack is running, this one waits for it, and fails if a later one replaces it.
    """
    return await deploy(control, name, sources=_sources(files, env_paths), **flags)


@attempts.reported
async def deploy(
    control: Control,
    name: str,
    *,
    sources: Sources,
    choices: FileChoices | None = None,
    prune: bool,
    empty_data: bool,
    with_registry_auth: bool,
    resolve_image: str,
    dry_run: bool,
    rollback_on_failure: bool,
    options: Options,
) -> int:
    """Deploy Compose files as a stack, and return the exit status."""
    if dry_run and options.is_json:
        raise click.UsageError("--dry-run has no JSON output: omit --format")
    request = StartDeploymentRequest(
        action=Deployment.DEPLOY,
        subject=name,
        prune=prune,
        empty_data=empty_data,
        rollback_on_failure=rollback_on_failure,
        file_choices=choices,
    )
    if path := await asyncio.to_thread(detection.find_file, control.settings, sources.paths):
        from swarmd.ctl.supervisord.deploy import deploy_file  # noqa: PLC0415 - slow to import

        variables = await asyncio.to_thread(sources.variables)
        _warn(*variables.warnings)
        return await deploy_file(control, path, variables.values, request, options, dry_run=dry_run)
    context = await asyncio.to_thread(sources.context, _warn, name)
    members = await wait_for_reports(lambda: list_all(control, "node"))
    networks = await list_all(control, "network")
    context = with_cluster_networks(context, members, networks)
    context = replace(context, is_only_node=len(members) == 1 and not control.settings.hosts)
    current = await list_stack_objects(control, "service", name)
    if not context.attaches_host_processes:
        specs = {key.removeprefix(f"{name}_"): service.spec for key, service in current.items()}
        context = replace(context, deployed=specs)
    source = Source.DEPLOY if sources.as_compose else Source.STACK_DEPLOY
    kept = spec_defaults.kept_by(service.spec for service in current.values())
    if not current:
        kept = await kept_defaults.choose(control, name, source, is_cluster=len(members) > 1)
    context = replace(context, source=source, kept=kept)
    desired = await asyncio.to_thread(_read_stack, name, sources, context, current)
    if not current and (other := await kept_defaults.adopt_data_owner(control, kept, desired)):
        context = replace(context, kept=other)
        desired = await asyncio.to_thread(_read_stack, name, sources, context, current)
    await readings.check_unchanged(control, desired, sources, context, current)
    if not control.settings.hosts:
        linked_paths.label_services(desired, sources.project)
    _warn(*desired.notices, *excluded_node_warnings(desired, members, networks))
    if options.is_daily:
        waits = not (dry_run or options.detach)
        await new_programs.check(control, desired, sources.project, members, waits=waits)
    credentials = await _find_credentials(desired) if with_registry_auth else {}
    settings = DeploySettings(
        prune, credentials, resolve_image, empty_data=empty_data, refuses_obsolete=options.is_daily
    )
    settings = await limited.check(control, desired, settings)
    await obsolete.check(control, desired, current, settings)
    request.directory = as_text(sources.project)
    if dry_run:
        return await rollout.preview(control, desired, settings, members)
    return await rollout.run(control, desired, settings, request, options=options, members=members)


def _sources(files: tuple[tuple[str, ...], ...], env_paths: tuple[str, ...]) -> Sources:
    if not (paths := flatten(files)):
        raise click.BadParameter("the file name is empty", param_hint="--compose-file")
    return Sources(tuple(paths), env_paths)


async def _find_credentials(desired: Stack) -> dict[str, str]:
    credentials = {}
    used = {spec.task.container.image for spec in desired.services.values()}
    for image in filter(lambda image: not images.is_host(image), used):
        credentials[image] = await asyncio.to_thread(find_registry_auth, image)
        if not credentials[image]:
            warn(f"--with-registry-auth: no login for {image}")
    return credentials


def _read_stack(
    name: str, sources: Sources, context: LoadContext, current: readings.Services
) -> Stack:
    project = load_documents(sources.documents(), context)
    project.require_variables(context)
    desired = build_stack(name, project, context)
    private_files = (*desired.private_files, *map(Path, sources.env_paths))
    desired = replace(desired, private_files=private_files)
    readings.check_operators(desired, project, current)
    if context.as_compose:
        readings.check_inherited(desired, project, current)
    check_host_services(desired, project, context)
    if (declared := project.value.get("name", name)) != name:
        notice = f"ignoring the name {declared} in the file, because the command names the stack"
        return replace(desired, notices=(notice, *desired.notices))
    return desired


def _warn(*notices: str) -> None:
    for notice in notices:
        warn(printable(notice))


@click.command(
    cls=SwarmCommand,
    examples="swarmctl stack config -c compose.yml -c compose.production.yml | "
    "swarmctl stack deploy -c - shop",
)
@_files_option
@_env_files_option
@click.option("--skip-interpolation", is_flag=True, help="Do not substitute environment variables")
def config(
    files: tuple[tuple[str, ...], ...], *, env_paths: tuple[str, ...], skip_interpolation: bool
) -> None:
    """Print the merged Compose files with variables substituted"""
    sources = _sources(files, env_paths)
    try:
        context = sources.context(_warn)
        project = load_documents(sources.documents(), context, interpolate=not skip_interpolation)
    except SwarmError as error:
        raise click.ClickException(str(error)) from error
    _warn(*project.notices)
    value = {key: item for key, item in project.value.items() if key != "name"}  # as in Docker
    if context.directory != Path.cwd() and not skip_interpolation:
        value = with_absolute_paths(value, context)
    click.echo(write(value, escape=not skip_interpolation), nl=False)


def check_host_services(stack: Stack, project: Project, context: LoadContext) -> None:
    """Raise ComposeError for the first host process with an unsupported setting."""
    for name in project.section("services"):
        spec = stack.services[f"{stack.name}_{name}"]
        try:
            host_tasks.check_spec(
                spec.task,
                spec.endpoint.ports,
                spec.annotations.labels,
                networked=NODES in context.network_drivers,
            )
        except InvalidArgumentError as error:
            field, _, reason = str(error).partition(": ")
            key_path = ("services", name, _COMPOSE_KEYS.get(field, field))
            raise project.locate(ComposeError(reason, key_path)) from error
