"""The `swarmctl stack history` and `rollback` commands."""

from typing import Final

import click

from swarmd.api import times
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.deployments import list_deployments
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import list_format_option
from swarmd.ctl.output.history import show_history
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout.following import run_deployment
from swarmd.ctl.rollout.options import Options, deployment_options
from swarmd.ctl.stacks import attempts
from swarmd.rules.releases import deployments

_SCRIPT_SECONDS: Final = 300.0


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
    help="Restore this revision from `stack history` (default: the last different one that has not"
    " failed)",
)
@deployment_options
@with_control
async def rollback(control: Control, name: str, *, revision: int | None, options: Options) -> int:
    """Roll back all services of a stack

    Services that were added since the revision are removed, and removed ones are created again.
    Rotated secrets are kept, and so are replica counts unless nothing else differs. After a
    deployment that was rejected or has already been rolled back, nothing changes unless you pass
    --to.
    """
    return await roll_back_stack(control, name, revision or 0, options)


async def roll_back_stack(control: Control, name: str, revision: int, options: Options) -> int:
    """Restore a revision, or for 0 the last one that worked. Return the exit status."""
    request = StartDeploymentRequest(action=Deployment.ROLLBACK, subject=name, revision=revision)
    follows_failure = not revision and await _follows_failure(control, name)

    async def choose(request: StartDeploymentRequest) -> None:
        if follows_failure:
            request.revision = await _revision_to_keep(control, name)

    if revision:
        attempts.forget(control.settings, name)
    return await run_deployment(control, request, options, choose)


async def _follows_failure(control: Control, name: str) -> bool:
    """Return whether a deployment has failed that will not be the last one that the leader saw."""
    if await attempts.is_unreported(control, name):
        return True
    return _has_overtaken((await list_deployments(control, name))[-2:])


def _has_overtaken(recent: list[Deployment]) -> bool:
    """Return whether a deployment took the lock between a failure and its script's rollback."""
    match recent:
        case [failed, active] if failed.cause and deployments.is_active(active):
            gap = times.seconds(active.meta.created_at) - times.seconds(failed.since)
            return gap < _SCRIPT_SECONDS
        case _:
            return False


async def _revision_to_keep(control: Control, name: str) -> int:
    """Return the number of the current revision, or 0 if the leader knows of a failure."""
    request = messages.ListStackRevisionsRequest(name=name)
    known = (await control.releases.ListStackRevisions(request)).revisions
    outcomes = messages.StackRevision
    if known[-1].after_failure or known[-1].outcome in (outcomes.FAILED, outcomes.INTERRUPTED):
        return 0
    warn(printable(deployments.describe_kept(name, known)))
    return int(known[-1].number)
