"""Deploy a stack whose files have been read, or show what that would do."""

import asyncio
from collections.abc import Container, Sequence
from pathlib import Path

import click

from swarmd import api
from swarmd.api import images
from swarmd.api.protos.deployments_pb2 import StartDeploymentRequest
from swarmd.api.protos.programs_pb2 import ListProgramsRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.domains import check_domains
from swarmd.ctl.client.reconnection import optional
from swarmd.ctl.client.resolve import list_stack_objects
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.output.render import echo_wrapped
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.following import run_deployment
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.urls import show_urls
from swarmd.ctl.stacks import attempts, new_programs, obsolete
from swarmd.ctl.stacks.deploy import DeploySettings, network_warnings, prepare
from swarmd.ctl.stacks.dry_run import describe_deployment, list_differences
from swarmd.features import git
from swarmd.rules.display import words
from swarmd.rules.settings import cluster_warnings


async def preview(
    control: Control, desired: Stack, settings: DeploySettings, members: Sequence[api.Node]
) -> int:
    """Print the plan of a deployment, and return the exit status."""
    for line in await describe_deployment(control, desired, settings):
        click.echo(printable(line))
    await _print_deploy_warnings(control, desired, members)
    return 0


async def run(
    control: Control,
    desired: Stack,
    settings: DeploySettings,
    request: StartDeploymentRequest,
    *,
    options: Options,
    members: Sequence[api.Node],
) -> int:
    """Complete the request with the stack's specs, follow it and return the exit status."""
    changed: set[str] = set()

    async def add_specs(request: StartDeploymentRequest) -> None:
        attempts.remember(control.settings, desired.name, request.id)
        existing = await list_stack_objects(control, "service", desired.name)
        # The deployment that this one has waited for may have added a service.
        await obsolete.require_inactive(control, desired, existing, settings)
        specs = await prepare(control, desired, settings, options.report)
        await _add_commit(request)
        options.differences.update(await list_differences(control, desired, specs, existing))
        added = {name: spec for name, spec in specs.items() if name not in existing}
        changed.update(added, options.differences)
        if options.is_daily:
            options.differences.update(await new_programs.describe(control, [*added.values()]))
        request.ClearField("specs")
        request.specs.extend(specs.values())
        await _print_deploy_warnings(control, desired, members)

    request.queued = True
    request.inactive.extend(desired.inactive)
    status = await run_deployment(control, request, options, add_specs)
    if not (status or options.detach):
        if not options.quiet:
            await _show_unpublished_ports(control, desired, changed)
        await show_urls(
            control, desired.services.values(), options.timeout_seconds, quiet=options.quiet
        )
    return status


async def _add_commit(request: StartDeploymentRequest) -> None:
    """Add the commit of the files that were just packed. It can change while a deployment waits."""
    request.ClearField("commit")
    if not request.directory:
        return
    try:
        if commit := await asyncio.to_thread(git.read_commit, Path(request.directory)):
            request.commit.CopyFrom(commit)
    except git.GitError as error:
        warn(printable(f"this release gets no commit: {error}"))


async def _show_unpublished_ports(control: Control, stack: Stack, changed: Container[str]) -> None:
    """Name the unpublished ports of the new and changed host processes."""
    names = [
        f"service/{name}"
        for name, spec in stack.services.items()
        if name in changed and images.is_host(spec.task.container.image)
    ]
    with optional():
        request = ListProgramsRequest(names=names)
        for program in (await control.programs.ListPrograms(request)).programs if names else ():
            details = program.details
            if text := words.unpublished_ports(details.open_ports, details.closed_ports):
                echo_wrapped(f"{program.state.name} listens on {text}", err=True)


async def _print_deploy_warnings(
    control: Control, desired: Stack, members: Sequence[api.Node]
) -> None:
    deployed = await list_stack_objects(control, "network", desired.name)
    of_domains = await check_domains(control, *desired.services.values())
    for warning in (*network_warnings(desired, deployed), *of_domains):
        warn(printable(warning))
    for service_name, spec in desired.services.items():
        for warning in cluster_warnings.of_service(spec, members):
            warn(f"{service_name}: {warning}")
