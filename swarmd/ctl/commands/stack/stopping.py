"""The `swarmctl stack stop` and `start` commands."""

import click

from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.rollout.following import run_deployment
from swarmd.ctl.rollout.options import Options, deployment_options


@click.command(cls=SwarmCommand, examples="swarmctl stack stop shop")
@click.argument("name", metavar="STACK")
@deployment_options
@with_control
async def stop(control: Control, name: str, *, options: Options) -> int:
    """Stop the services of a stack without removing them

    Dependents stop before their dependencies. With --detach, the command still waits for all but
    the last services in that order.
    """
    request = StartDeploymentRequest(action=Deployment.STOP, subject=name)
    return await run_deployment(control, request, options)


@click.command(cls=SwarmCommand, examples="swarmctl stack start shop")
@click.argument("name", metavar="STACK")
@deployment_options
@with_control
async def start(control: Control, name: str, *, options: Options) -> int:
    """Start the services of a stack that are not running

    Dependencies start before their dependents, and completed migrations do not run again. With
    --detach, the command still waits for all but the last services in that order.
    """
    request = StartDeploymentRequest(action=Deployment.START, subject=name)
    return await run_deployment(control, request, options)
