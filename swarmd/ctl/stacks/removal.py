"""List and remove the objects of a stack."""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

import click

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment, StartRemovalRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.deployments import start_operation
from swarmd.ctl.client.resolve import list_stack_objects
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout import following
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.rollout.reporting import Log
from swarmd.errors import ExitStatus

KINDS: Final = ("service", "secret", "config", "network")
"""The kinds of objects in a stack, in removal order."""


async def list_stack(control: Control, name: str) -> dict[str, dict[str, Any]]:
    """Return a stack's objects by kind and name."""
    return {kind: await list_stack_objects(control, kind, name) for kind in KINDS}


async def remove(
    control: Control, stacks: Sequence[str], services: Sequence[api.Service], options: Options
) -> int:
    """Remove stacks and services, and return the exit status. `detach` waits for no task."""
    request = StartRemovalRequest(
        stacks=stacks, service_ids=[service.id for service in services], detached=options.detach
    )
    removal = await start_operation(control, request, options.timeout_seconds)
    try:
        response = await following.wait(control, removal, Log(options).update, quiet=options.detach)
    except asyncio.CancelledError:  # Ctrl+C stops the client only
        click.echo("Continuing in the background; see swarmctl status", err=True)
        return ExitStatus.INTERRUPTED
    if response.deployment.ending:
        click.echo(printable(response.deployment.cause), err=True)
    return 0 if response.deployment.state == Deployment.SUCCEEDED else 1
