"""The `swarmctl deployment` commands."""

from typing import Final

import click

from swarmd.api.protos.deployments_pb2 import CancelDeploymentRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.deployments import list_deployments, resolve_deployment
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import format_age, quiet_option, show_details, to_json
from swarmd.ctl.rollout import reporting as output
from swarmd.ctl.rollout.following import follow
from swarmd.ctl.rollout.options import FORMAT_OPTION, QUIET_OPTION, Options
from swarmd.rules.releases import deployments

_TITLES: Final = {
    "ID": "ID",
    "Name": "NAME",
    "Action": "ACTION",
    "Age": "WHEN",
    "Author": "BY",
    "State": "STATE",
    "Cause": "CAUSE",
}
_LISTED: Final = (*_TITLES, "StartedAt", "FinishedAt", "Revision", "RestoredRevision")
_target: Final = click.argument("name", metavar="DEPLOYMENT|STACK")


@click.group(cls=AliasedGroup)
def deployment() -> None:
    """Follow and cancel deployments

    The leader runs each `stack deploy`, `rollback`, `stop` and `start`, and each `secret update`
    and `config update`, as a deployment. A stack's name selects its latest one.
    """


@deployment.command(examples="swarmctl deployment ls shop")
@click.argument("stack", required=False, default="")
@quiet_option
@list_format_option
@with_control
async def ls(control: Control, stack: str, quiet: bool, output_format: str) -> None:
    """List deployments, oldest first"""
    stored = await list_deployments(control, stack)
    rows = []
    for item in stored:
        fields = output.to_fields(item) | {"Age": format_age(item.meta.created_at)}
        rows.append({name: fields[name] for name in _LISTED})
    show_list(
        output_format,
        _TITLES,
        rows,
        objects=stored,
        optional_columns=("Author", "Age"),
        quiet=quiet,
    )


@deployment.command(examples="swarmctl deployment inspect --format json shop")
@_target
@FORMAT_OPTION
@with_control
async def inspect(control: Control, name: str, output_format: str) -> None:
    """Show the details of a deployment"""
    fields = output.to_fields(await resolve_deployment(control, name))
    if output_format == "json":
        click.echo(to_json(fields, sort_keys=True, separators=(",", ":")))
        return
    for key in ("Services", "RolledBackServices"):
        fields[key] = {
            item["Name"]: f"{item['Change']} (pending)" if item["Pending"] else item["Change"]
            for item in fields[key]
        }
    fields["Failures"] = {
        item["Service"]: {"Message": item["Message"]}
        | {f"Output {number}": line for number, line in enumerate(item["Output"], 1)}
        for item in fields["Failures"]
    }
    show_details({key: value for key, value in fields.items() if value})


@deployment.command(examples="swarmctl deployment attach shop")
@_target
@QUIET_OPTION
@FORMAT_OPTION
@with_control
async def attach(control: Control, name: str, quiet: bool, output_format: str) -> int:
    """Follow a deployment to its end

    The exit status is 0 only if the deployment succeeded, also if it ended earlier.
    """
    options = Options(quiet=quiet, is_json=output_format == "json")
    followed = await resolve_deployment(control, name)
    status = await follow(control, followed, options)
    if not status:
        options.report(f"The {deployments.title(followed)} succeeded")
    return status


@deployment.command(examples="swarmctl deployment cancel shop")
@_target
@FORMAT_OPTION
@with_control
async def cancel(control: Control, name: str, output_format: str) -> None:
    """End a deployment and pause its updates

    Tasks that have started, such as a migration, keep running. Nothing is rolled back.
    """
    request = CancelDeploymentRequest(id=(await resolve_deployment(control, name)).id)
    response = await control.deployments.CancelDeployment(request)
    output.show_outcome(response.deployment, Options(is_json=output_format == "json"))
