"""The `swarmctl stack history` and `rollback` commands."""

from functools import partial

import click

from swarmd.api.protos import revisions_pb2 as messages
from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.ctl.click_extensions import SwarmCommand
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.releases import call_releases
from swarmd.ctl.commands.stack import older_managers
from swarmd.ctl.output.formats import list_format_option
from swarmd.ctl.output.history import show_history
from swarmd.ctl.rollout.following import Options, deployment_options, run_deployment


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
    help="Restore this revision from `stack history` (default: the last one that worked before the"
    " last deployment)",
)
@deployment_options
@with_control
async def rollback(control: Control, name: str, *, revision: int | None, options: Options) -> int:
    """Roll back all services of a stack

    Services that were added since the revision are removed, and removed ones are created again.
    Replica counts do not change.
    """
    revision = revision or 0
    request = StartDeploymentRequest(action=Deployment.ROLLBACK, subject=name, revision=revision)
    fallback = partial(older_managers.roll_back, control, name, revision, options)
    return await run_deployment(control, request, options, fallback)
