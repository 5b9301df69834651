"""The `swarmctl secret update` and `swarmctl config update` commands."""

import sys
from typing import BinaryIO

import click

from swarmd.api.protos.deployments_pb2 import Deployment, StartDeploymentRequest
from swarmd.ctl.client import secret_versions
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.commands.secret import read_data
from swarmd.ctl.completion import complete_names
from swarmd.ctl.rollout.following import run_deployment
from swarmd.ctl.rollout.options import Options, deployment_options
from swarmd.rules.releases.payload_versions import base_name


def _build_command(kind: str, action: Deployment.Action.ValueType) -> click.Command:
    @click.command(
        cls=SwarmCommand,
        help=f"Create a new version of a {kind} and update its services",
        examples=f"swarmctl {kind} update my_{kind} ./{kind}.json",
    )
    @click.argument("name", shell_complete=complete_names(kind))
    @click.argument("source", metavar="[FILE|-]", type=click.File("rb"), required=False)
    @deployment_options
    @with_control
    async def update(control: Control, name: str, source: BinaryIO | None, options: Options) -> int:
        latest = await secret_versions.resolve_latest(control, kind, name)
        if kind == "secret" and latest.spec.driver.name:
            raise click.ClickException(
                f"cannot update {name}: its data comes from the driver {latest.spec.driver.name}"
            )
        data = read_data(kind, source or sys.stdin.buffer)
        request = StartDeploymentRequest(action=action, subject=base_name(latest), data=data)
        return await run_deployment(control, request, options)

    return update


update_secret = _build_command("secret", Deployment.UPDATE_SECRET)
update_config = _build_command("config", Deployment.UPDATE_CONFIG)
