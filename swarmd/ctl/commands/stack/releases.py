"""The `swarmctl stack history` and `rollback` commands."""

import click

from swarmd.api.protos import revisions_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.deployments import list_deployments
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.output.formats import list_format_option
from swarmd.ctl.output.history import show_history
from swarmd.ctl.output.render import is_interactive
from swarmd.ctl.rollout.following import run_deployment
from swarmd.ctl.rollout.options import Options, deployment_options
from swarmd.ctl.stacks import attempts
from swarmd.errors import FailedPreconditionError
from swarmd.rules.display.history import describe_changes
from swarmd.rules.releases import deployments


@click.command(cls=SwarmCommand, examples="swarmctl stack history shop")
@click.argument("name", metavar="STACK")
@list_format_option
@with_control
async def history(control: Control, name: str, *, output_format: str) -> None:
    """List the revisions of a stack

    The last revision is the current one. Restarting, scaling and stopping create no revision.
    """
    request = messages.ListStackRevisionsRequest(name=name)
    response = await control.releases.ListStackRevisions(request)
    changes = [describe_changes(name, revision) for revision in response.revisions]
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
    help="Restore this revision from `stack history` (default: the last different one that has not"
    " failed)",
)
@deployment_options
@with_control
async def rollback(control: Control, name: str, *, revision: int | None, options: Options) -> int:
    """Roll back all services of a stack

    Services that were added since the revision are removed, and removed ones are created again.
    Rotated secrets are kept, and so are replica counts unless nothing else differs. After a
    deployment that was rejected or has already been rolled back, it fails unless you pass --to. On
    a terminal or with --to, it ends a running deployment.
    """
    return await roll_back_stack(control, name, revision or 0, options)


async def roll_back_stack(control: Control, name: str, revision: int, options: Options) -> int:
    """Restore a revision, or for 0 the last one that worked. Return the exit status."""
    request = StartDeploymentRequest(action=Deployment.ROLLBACK, subject=name, revision=revision)
    request.queued = bool(revision) or is_interactive()  # This ends a running deployment.
    if revision:
        attempts.forget(control.settings, name)
    elif await attempts.is_unreported(control, name):
        await _refuse_unless_failed(control, name)
    return await run_deployment(control, request, options)


async def _refuse_unless_failed(control: Control, name: str) -> None:
    """Keep a working release, unless a deployment is about to replace it."""
    request = messages.ListStackRevisionsRequest(name=name)
    known = (await control.releases.ListStackRevisions(request)).revisions
    has_failed = known[-1].outcome in (
        messages.StackRevision.FAILED,
        messages.StackRevision.INTERRUPTED,
    )
    if not (has_failed or any(map(deployments.is_active, await list_deployments(control, name)))):
        raise FailedPreconditionError(deployments.describe_kept(name, known))
