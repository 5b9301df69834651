"""The `swarmctl stack stop` and `start` commands."""

from collections.abc import Awaitable, Callable

import click

from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_stack_objects
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.rollout.following import run_deployment
from swarmd.ctl.rollout.options import Options, deployment_options
from swarmd.ctl.swarmkit.older_services import start_all, stop_all
from swarmd.errors import NotFoundError


@click.command(cls=SwarmCommand, examples="swarmctl stack stop shop")
@click.argument("name", metavar="STACK")
@deployment_options
@with_control
async def stop(control: Control, name: str, *, options: Options) -> int:
    """Stop the services of a stack without removing them

    Dependents stop before their dependencies. With --detach, the command still waits for all but
    the last services in that order.
    """
    return await _run(control, Deployment.STOP, name, options, stop_all)


@click.command(cls=SwarmCommand, examples="swarmctl stack start shop")
@click.argument("name", metavar="STACK")
@deployment_options
@with_control
async def start(control: Control, name: str, *, options: Options) -> int:
    """Start the services of a stack that are not running

    Dependencies start before their dependents, and completed migrations do not run again. With
    --detach, the command still waits for all but the last services in that order.
    """
    return await _run(control, Deployment.START, name, options, start_all)


async def _run(
    control: Control,
    action: Deployment.Action.ValueType,
    name: str,
    options: Options,
    change_all: Callable[..., Awaitable[int]],
) -> int:
    async def change_from_client() -> int:
        by_name = await list_stack_objects(control, "service", name)
        if not by_name:
            raise NotFoundError("stack", name)
        timeout, detach, quiet = options.timeout_seconds, options.detach, options.quiet
        return await change_all(control, by_name.values(), timeout, detach=detach, quiet=quiet)

    request = StartDeploymentRequest(action=action, subject=name)
    return await run_deployment(control, request, options, change_from_client)
