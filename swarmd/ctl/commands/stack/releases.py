"""The `swarmctl stack history` and `rollback` commands, and `deploy --rollback-on-failure`."""

from collections.abc import Awaitable, Callable, Mapping
from typing import NamedTuple

import click

from swarmd.api import services
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.releases import call_releases
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.commands.stack.deploy import list_stack_objects
from swarmd.ctl.output.formats import list_format_option
from swarmd.ctl.output.history import show_history
from swarmd.ctl.output.table import printable, printable_text
from swarmd.ctl.rollout.converge import converge
from swarmd.errors import ExitStatus, FailedPreconditionError, SwarmError


class Checkpoint(NamedTuple):
    """A state of a stack to return to."""

    revision: int
    """0 selects the revision before the last deployment."""
    replicas: Mapping[str, int]


@click.command(cls=SwarmCommand, examples="swarmctl stack history shop")
@click.argument("name", metavar="STACK")
@list_format_option
@with_control
async def history(control: Control, name: str, *, output_format: str) -> None:
    """List the revisions of a stack

    The last revision is the current one. Restarting, scaling and stopping create no revision.
    """
    request = messages.ListStackRevisionsRequest(name=name)
    response = await call_releases(control, "ListStackRevisions", request)
    changes = [
        "; ".join(
            f"{service.removeprefix(f'{name}_')}: {summary}"
            for service, summary in sorted(revision.changes.items())
        )
        for revision in response.revisions
    ]
    show_history(output_format, response, changes)


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl stack rollback shop
    swarmctl stack rollback --to 3 shop
    """,
)
@click.argument("name", metavar="STACK")
@click.option(
    "--to",
    "revision",
    type=click.IntRange(min=1),
    metavar="REVISION",
    help="Restore this revision from `stack history` (default: undo the last deployment)",
)
@wait_options
@with_control
async def rollback(
    control: Control,
    name: str,
    *,
    revision: int | None,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int:
    """Roll back all services of a stack

    Services that were added since the revision are removed, and removed ones are created again.
    Replica counts do not change.
    """
    service_ids = await _restore(control, name, Checkpoint(revision or 0, {}), quiet=quiet)
    if detach:
        return 0
    return await converge(control, service_ids, timeout_seconds, quiet=quiet, is_rollback=True)


async def roll_back_on_failure(
    control: Control,
    name: str,
    deploy: Callable[[], Awaitable[int]],
    timeout_seconds: float | None,
    *,
    quiet: bool,
) -> int:
    """Run `deploy`, restore the stack if it fails, and return the exit status of `deploy`."""
    checkpoint = await _take_checkpoint(control, name)
    try:
        status = await deploy()
    except SwarmError as error:
        click.echo(f"Error: {printable_text(str(error))}", err=True)
        status = 1
    if status in (0, ExitStatus.INTERRUPTED):
        return status
    if checkpoint is None:
        click.echo(f"{name} is a new stack, so there is no revision to roll back to", err=True)
        return status
    service_ids = await _restore(control, name, checkpoint, quiet=quiet)
    failed = await converge(control, service_ids, timeout_seconds, quiet=quiet, is_rollback=True)
    outcome = (
        "its rollback to revision {} did not complete" if failed else "it is back at revision {}"
    )
    click.echo(
        f"The deployment of {name} failed, and {outcome.format(checkpoint.revision)}", err=True
    )
    return failed or status


async def _take_checkpoint(control: Control, name: str) -> Checkpoint | None:
    """Return the stack's current state, or None if it has no services."""
    existing = await list_stack_objects(control, "service", name)
    if not existing:
        return None
    request = messages.ListStackRevisionsRequest(name=name)
    response = await call_releases(control, "ListStackRevisions", request)
    if response.warning:
        raise FailedPreconditionError(f"cannot roll back on failure: {response.warning}")
    replicas = {
        key: service.spec.replicated.replicas
        for key, service in existing.items()
        if services.is_replicated(service)
    }
    return Checkpoint(response.revisions[-1].number, replicas)


async def _restore(control: Control, name: str, target: Checkpoint, *, quiet: bool) -> list[str]:
    """Roll back a stack, and return the IDs of the services to wait for."""
    request = messages.RestoreStackRequest(
        name=name, number=target.revision, replicas=target.replicas
    )
    response = await call_releases(control, "RestoreStack", request)
    actions = {
        "Removing": response.removed,
        "Creating": response.created,
        "Rolling back": response.updated,
    }
    lines = [
        f"{action} service {service}"
        for action, changed in actions.items()
        for service in sorted(changed.values())
    ]
    if not lines:
        message = f"{name} already matches revision {response.number}: nothing changed"
        click.echo(printable(message), err=True)
    elif not quiet:
        for line in (f"Restoring revision {response.number} of stack {name}", *lines):
            click.echo(printable(line))
    changed_ids = {*response.created, *response.updated}
    return [
        service.id
        for service in (await list_stack_objects(control, "service", name)).values()
        if service.id in changed_ids or services.rolling_back(service)
    ]
