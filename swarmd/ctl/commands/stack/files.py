"""The `swarmctl stack deploy` and `config` commands, which read Compose files."""

import asyncio
import os
import sys
from collections.abc import Callable, Sequence
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

import click

from swarmd.api import labels
from swarmd.api.networks import NODES
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.api.runtime import host_tasks, images
from swarmd.api.settings.node_reports import wait_for_reports
from swarmd.command_line.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.image_digests import RESOLVE_IMAGE_ENV
from swarmd.ctl.client.references import find_registry_auth
from swarmd.ctl.client.resolve import list_all, list_stack_objects
from swarmd.ctl.completion import complete_files
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.network_support import excluded_node_warnings, with_cluster_networks
from swarmd.ctl.compose.project import LoadContext, Project, load, read_file
from swarmd.ctl.compose.stack import Stack, build_stack
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.ctl.compose.yaml_writer import with_absolute_paths, write
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.options import Options, deployment_options
from swarmd.ctl.stacks import attempts, file_variables, limited, rollout
from swarmd.ctl.stacks.deploy import (
    DeploySettings,
)
from swarmd.ctl.supervisord import detection
from swarmd.ctl.values import Strings, flatten
from swarmd.errors import InvalidArgumentError, SwarmError

_STDIN: Final = "-"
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
    control: Control, name: str, files: tuple[tuple[str, ...], ...], **flags: Any
) -> int:
    """Create or update a stack and wait for it to converge

    The leader runs the deployment, so it continues if this command is interrupted. If another
    deployment of the stack is running, this one waits for it.
    """
    return await deploy(control, name, files=flatten(files), **flags)


@attempts.reported
async def deploy(
    control: Control,
    name: str,
    *,
    files: list[str],
    env_paths: tuple[str, ...],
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
    )
    variables = await asyncio.to_thread(file_variables.read, env_paths)
    _warn(*variables.warnings)
    if path := await asyncio.to_thread(detection.find_file, control.settings, files):
        from swarmd.ctl.supervisord.deploy import deploy_file  # noqa: PLC0415 - slow to import

        return await deploy_file(control, path, variables.values, request, options, dry_run=dry_run)
    context = await asyncio.to_thread(_load_context, files, variables.values)
    members = await wait_for_reports(lambda: list_all(control, "node"))
    networks = await list_all(control, "network")
    context = with_cluster_networks(context, members, networks)
    if not context.attaches_host_processes:
        current = await list_stack_objects(control, "service", name)
        specs = {key.removeprefix(f"{name}_"): service.spec for key, service in current.items()}
        context = replace(context, deployed=specs)
    desired = await asyncio.to_thread(_read_stack, name, files, context)
    _warn(*desired.notices, *excluded_node_warnings(desired, members, networks))
    credentials = await _find_credentials(desired) if with_registry_auth else {}
    settings = DeploySettings(prune, credentials, resolve_image, empty_data=empty_data)
    settings = await limited.check(control, desired, settings)
    _warn(*await file_variables.change_warnings(control, desired, variables))
    request.directory = source_directory(files)
    if dry_run:
        return await rollout.preview(control, desired, settings, members)
    return await rollout.run(control, desired, settings, request, options=options, members=members)


def source_directory(files: Sequence[str]) -> str:
    """Return the real directory of the first file, which identifies a project."""
    directory = os.path.realpath(Path(files[0]).parent)
    return os.fsencode(directory).decode(errors="backslashreplace")


def declared_name(files: list[str], env_paths: Sequence[str]) -> str:
    """Return the top-level `name` of the files, or ""."""
    context = _load_context(files, file_variables.read(env_paths).values)
    return str(_read_project(files, context).value.get("name", ""))


async def _find_credentials(desired: Stack) -> dict[str, str]:
    credentials = {}
    used = {spec.task.container.image for spec in desired.services.values()}
    for image in filter(lambda image: not images.is_host(image), used):
        credentials[image] = await asyncio.to_thread(find_registry_auth, image)
        if not credentials[image]:
            click.echo(f"warning: --with-registry-auth: no login for {image}", err=True)
    return credentials


def _read_stack(name: str, files: list[str], context: LoadContext) -> Stack:
    project = _read_project(files, context)
    desired = build_stack(name, project, context)
    check_host_services(desired, project, context)
    if (declared := project.value.get("name", name)) != name:
        notice = f"ignoring the name {declared} in the file, because the command names the stack"
        return replace(desired, notices=(notice, *desired.notices))
    return desired


def _load_context(files: list[str], variables: dict[str, str]) -> LoadContext:
    """Create a context based in the first file's directory, or the current one for stdin."""
    if not files:
        raise click.BadParameter("the file name is empty", param_hint="--compose-file")
    directory = Path.cwd() if files[0] == _STDIN else Path(files[0]).absolute().parent
    return LoadContext(directory, variables | dict(os.environ), read_file)


def _warn(*notices: str) -> None:
    for notice in notices:
        click.echo(f"warning: {printable(notice)}", err=True)


def _read_project(files: list[str], context: LoadContext, *, interpolate: bool = True) -> Project:
    contents = []
    for file in files:
        try:
            data = _read_stdin() if file == _STDIN else read_file(Path(file))
        except OSError as error:
            raise SwarmError(f"cannot read {file}: {error.strerror}") from error
        if detection.has_sections(data):
            raise InvalidArgumentError(
                f"{file} is not a Compose file: deploy a supervisord.conf alone and by its path"
            )
        contents.append(("standard input" if file == _STDIN else file, data))
    return load(contents, context, interpolate=interpolate)


def _read_stdin() -> bytes:
    return sys.stdin.buffer.read(MAX_FILE_BYTES + 1)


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
    names = flatten(files)
    try:
        variables = file_variables.read(env_paths)
        context = _load_context(names, variables.values)
        project = _read_project(names, context, interpolate=not skip_interpolation)
    except SwarmError as error:
        raise click.ClickException(str(error)) from error
    _warn(*variables.warnings, *project.notices)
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
