"""The `swarmctl service stop` and `start` commands."""

import click

from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.commands.service.flags.definitions import wait_options
from swarmd.ctl.completion import name_arguments
from swarmd.ctl.rollout.following import run_operation
from swarmd.ctl.rollout.options import Options


@click.command(cls=SwarmCommand, examples="swarmctl service stop web worker")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@wait_options
@with_control
async def stop(
    control: Control,
    names: tuple[str, ...],
    *,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int:
    """Stop services without removing them

    A service keeps its definition, ports and replica count until you start it again. A job's active
    run is cancelled, and its schedule is paused. Dependents stop before their dependencies.
    """
    selected = [await resolve(control, "service", name) for name in names]
    request = StartOperationRequest(action=Deployment.STOP, service_ids=[s.id for s in selected])
    return await run_operation(control, request, Options(detach, quiet, timeout_seconds))


@click.command(cls=SwarmCommand, examples="swarmctl service start web worker")
@click.argument("names", metavar="SERVICE...", **name_arguments("service"))
@wait_options
@with_control
async def start(
    control: Control,
    names: tuple[str, ...],
    *,
    detach: bool,
    quiet: bool,
    timeout_seconds: float | None,
) -> int:
    """Start services that are not running

    A stopped service returns to its previous replica count, or to one replica. Replicas that have
    exited or wait for a restart start at once. Dependencies start before their dependents.
    """
    selected = [await resolve(control, "service", name) for name in names]
    request = StartOperationRequest(action=Deployment.START, service_ids=[s.id for s in selected])
    return await run_operation(control, request, Options(detach, quiet, timeout_seconds))
