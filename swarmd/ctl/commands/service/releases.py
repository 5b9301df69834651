"""The `swarmctl service history` and `promote` commands, `rollback --to` and `update --canary`."""

from typing import Any, Final

import click

from swarmd import api
from swarmd.api import services
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.reconnection import reconnecting
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.commands.service.waiting import wait_for
from swarmd.ctl.completion import complete_names
from swarmd.ctl.output import history as output
from swarmd.ctl.output.formats import list_format_option
from swarmd.ctl.output.render import format_age, warn_wrapped
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.service_changes import Change
from swarmd.ctl.stacks import attempts
from swarmd.ctl.views.rows import short_image
from swarmd.rpc import rollbacks
from swarmd.rpc.updates import send_update
from swarmd.rules.display import commits
from swarmd.rules.display.history import describe_action, describe_author
from swarmd.rules.display.words import counted
from swarmd.rules.releases import revisions
from swarmd.rules.releases.rollbacks import nothing_to_undo

_service_argument: Final = click.argument(
    "service_name", metavar="SERVICE", shell_complete=complete_names("service")
)


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl service history web
    swarmctl service history --diff web
    """,
)
@_service_argument
@click.option("--diff", is_flag=True, help="Show the old and new value of each changed setting")
@list_format_option
@with_control
async def history(control: Control, service_name: str, *, diff: bool, output_format: str) -> None:
    """List the revisions of a service

    The last revision is the current one. Restarting, scaling and stopping create no revision.
    """
    if diff and output_format != "table":
        raise click.UsageError("--diff cannot be combined with --format")
    service = await resolve(control, "service", service_name)
    request = messages.ListRevisionsRequest(service_id=service.id)
    response = await control.releases.ListRevisions(request)
    if not diff:
        output.show_history(output_format, response, list(map(_summarize, response.revisions)))
        return
    for previous, revision in zip([None, *response.revisions], response.revisions, strict=False):
        note = revision.note
        action, author = describe_action(note), describe_author(note)
        age = format_age(note.time)
        click.echo(printable(f"Revision {revision.number}: {action} by {author}, {age}"))
        if revision.commit.id:
            click.echo(printable(f"  commit {commits.describe(revision.commit)}"))
        if previous is not None:
            for line in output.format_differences(revisions.changes(previous.spec, revision.spec)):
                click.echo(line)
    output.print_warnings(response.problems)


def _summarize(revision: messages.Revision) -> str:
    image = f"image {short_image(revision.spec.task.container.image)}"
    return ", ".join(image if name == "image" else name for name in revision.changes or ["image"])


async def roll_back_service(
    control: Control, service: api.Service, number: int | None = None
) -> tuple[str, list[Change]]:
    """Begin a rollback. Return its target, or "" if nothing changes, and what to wait for."""
    if not (target := await _begin_rollback(control, service, number)):
        is_unfinished = services.update_in_progress(service) or services.update_paused(service)
        return "", [Change(service=service, kind=Deployment.NONE)] if is_unfinished else []
    current = await reconnecting(control, lambda: resolve(control, "service", service.id))
    started_at = current.update_status.started_at
    return target, [Change(service=current, kind=Deployment.RESTORE, time=started_at)]


async def _begin_rollback(control: Control, service: api.Service, number: int | None) -> str:
    name = service.spec.annotations.name
    if number is not None:
        attempts.forget(control.settings, name)
        return f"revision {number}" if await _restore_revision(control, service, number) else ""
    if attempts.was_refused(control.settings, service):
        raise nothing_to_undo(name)
    target = await rollbacks.find_target(control.releases, service)
    warnings = await rollbacks.roll_back(
        control.call, control.releases.RestoreService, service, target
    )
    headline = f"Rolling back {name} to {target.name}"
    click.echo("\n".join([headline, *output.format_differences(target.changes(service))]), err=True)
    for warning in warnings:
        warn_wrapped(warning)
    return target.name


async def _restore_revision(control: Control, service: api.Service, number: int) -> bool:
    """Roll a service back to a revision, and return whether that changed it."""
    request = messages.RestoreServiceRequest(service_id=service.id, number=number)
    response = await control.releases.RestoreService(request)
    for warning in response.warnings:
        warn(printable(warning))
    if not response.changed:
        name = service.spec.annotations.name
        click.echo(f"{name} already matches revision {number}: nothing changed", err=True)
    return bool(response.changed)


async def start_canary(
    control: Control, service: api.Service, spec: api.ServiceSpec, replicas: int
) -> api.Service:
    """Update some replicas of `service`, which is the version that the caller last read."""

    async def send(version: api.Version) -> Any:
        request = messages.StartCanaryRequest(
            service_id=service.id, service_version=version, spec=spec, replicas=replicas
        )
        return await control.releases.StartCanary(request)

    async def read() -> Any:
        return await resolve(control, "service", service.id)

    response: messages.CanaryResponse = await send_update(
        send, read, service.meta.version, service.spec
    )
    name = spec.annotations.name
    click.echo(
        f"Updating {counted(replicas, 'replica')}. Run `swarmctl service promote {name}` to update"
        f" the others, or `swarmctl service rollback {name}` to undo the update.",
        err=True,
    )
    return response.service


@click.command(cls=SwarmCommand, examples="swarmctl service promote web")
@_service_argument
@click.option("--force", is_flag=True, help="Promote a canary that has failed or is still starting")
@wait_options
@with_control
async def promote(
    control: Control,
    service_name: str,
    *,
    force: bool,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int | None:
    """Continue a canary update with the remaining replicas"""
    service = await resolve(control, "service", service_name)
    request = messages.PromoteCanaryRequest(service_id=service.id, force=force)
    response = await control.releases.PromoteCanary(request)
    attempts.forget(control.settings, service.spec.annotations.name)  # A rollback undoes this.
    click.echo(service.id)
    change = Change(service=response.service, kind=Deployment.UPDATE)
    return await wait_for(control, [change], Options(detach, quiet, timeout_seconds), "Promoted")
