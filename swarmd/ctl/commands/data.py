"""The `swarmctl data` commands."""

from functools import partial
from typing import Any, Final

import click
from grpc import aio

from swarmd.api import times
from swarmd.api.protos.data_pb2 import (
    DataDirectory,
    DataMove,
    ListDataRequest,
    MoveDataRequest,
    RemoveDataRequest,
)
from swarmd.common.clock import SystemClock
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_named, resolve
from swarmd.ctl.command_line.click_extensions import AliasedGroup
from swarmd.ctl.output.formats import list_format_option, show_list
from swarmd.ctl.output.render import format_short_age, format_size
from swarmd.ctl.rollout import data_moves
from swarmd.ctl.stacks import new_volumes
from swarmd.errors import FailedPreconditionError
from swarmd.rules.runtime import replica_data

_COLUMNS: Final = {
    "Replica": "REPLICA",
    "Service": "SERVICE",
    "Node": "NODE",
    "NodeID": "NODE ID",
    "Size": "SIZE",
    "Bytes": "BYTES",
    "State": "STATE",
    "LastUsed": "LAST USED",
    "Path": "PATH",
    "Error": "ERROR",
}
_DEFAULT_COLUMNS: Final = ("Replica", "Node", "Size", "State", "LastUsed", "Error")
_REMOVE_SECONDS: Final = 120.0


def _name(text: str) -> str:
    """Complete the name of named data, or of a service's first replica."""
    return text if "." in text else f"{text}.1"


@click.group(cls=AliasedGroup)
def data() -> None:
    """List, move and delete data directories"""


@data.command(examples="swarmctl data ls --format '{{.Service}} {{.Node}}:{{.Path}}'")
@list_format_option
@with_control
async def ls(control: Control, output_format: str) -> None:
    """List the data directories of all nodes

    The list includes the directories of removed services, and the copies that moves left behind.
    """
    response = await control.data.ListData(ListDataRequest())
    show_list(
        output_format,
        _COLUMNS,
        [_fields(directory) for directory in response.directories],
        objects=response.directories,
        default_columns=_DEFAULT_COLUMNS,
    )


def _fields(directory: DataDirectory) -> dict[str, Any]:
    return {
        "Replica": directory.replica,
        "Service": replica_data.split(directory.replica)[0],
        "Node": directory.hostname,
        "NodeID": directory.node_id,
        "Size": "" if directory.error else format_size(directory.bytes),
        "Bytes": directory.bytes,
        "State": directory.state,
        "LastUsed": "now"
        if directory.in_use
        else format_short_age(times.timestamp(directory.stamp.used_at)),
        "Path": directory.path,
        "Error": directory.error,
    }


@data.command(examples="swarmctl data move shop_db.1 node2")
@click.argument("replica", type=_name)
@click.argument("node")
@click.option("--no-copy", is_flag=True, help="Use the data that is already on the node")
@click.option("--empty", is_flag=True, help="Start with an empty directory")
@click.option("--allow-stale", is_flag=True, help="Let --no-copy use a copy that is outdated")
@with_control
async def move(
    control: Control, replica: str, node: str, *, no_copy: bool, empty: bool, allow_stale: bool
) -> None:
    """Move a replica and its data directory to another node

    REPLICA is a name from `swarmctl data ls`. All services that use the directory are stopped
    during the copy, and the source directory is kept.

    The move continues if this command is interrupted. Repeat the command to follow it, or move the
    replica to its source node to cancel it.
    """
    if no_copy and empty:
        raise click.UsageError("--no-copy and --empty cannot be combined")
    if allow_stale and not no_copy:
        raise click.UsageError("--allow-stale requires --no-copy")
    request = MoveDataRequest(
        allow_stale=allow_stale,
        replica=replica,
        node_id=(await resolve(control, "node", node)).id,
        mode=DataMove.NO_COPY if no_copy else DataMove.EMPTY if empty else DataMove.COPY,
    )
    if no_copy:
        owners = await list_named(control, "service", [replica.rpartition(".")[0]])
        get_node = partial(resolve, control, "node", request.node_id)
        for service in owners.values():
            await new_volumes.require_on(service.spec, get_node, SystemClock())
    started = await control.data.MoveData(request)
    if started.state == DataMove.CANCELLED:
        click.echo(f"Cancelled the move: {replica} stays on {started.source.hostname}")
        return
    result = await data_moves.follow(control, replica, started)
    if result.state != DataMove.SUCCEEDED:
        raise FailedPreconditionError(data_moves.describe_failure(replica, result))
    click.echo(f"{replica} is on {result.target.hostname}")
    if result.mode == DataMove.COPY and result.switched_at:
        command = f"swarmctl data rm {replica} {result.source.hostname}"
        click.echo(f"The source directory was kept. To delete it: {command}")


@data.command(examples="swarmctl data rename shop_db.1 shop_mysql.1")
@click.argument("replica", type=_name)
@click.argument("new_name", type=_name)
@with_control
async def rename(control: Control, replica: str, new_name: str) -> None:
    """Hand a data directory to a renamed service or stack

    Nothing is copied. The services that use the old name stop, and wait until you deploy the new
    name or rename the directory back.
    """
    request = MoveDataRequest(replica=replica, mode=DataMove.RENAME, new_name=new_name)
    started = await control.data.MoveData(request)
    if (result := await data_moves.follow(control, replica, started)).state != DataMove.SUCCEEDED:
        raise FailedPreconditionError(
            f"failed to rename {replica}: {result.error or 'it was cancelled'}"
        )
    click.echo(f"Renamed {replica} to {new_name}")


@data.command(examples="swarmctl data rm shop_db.1 node1")
@click.argument("replica")
@click.argument("node")
@with_control
async def rm(control: Control, replica: str, node: str) -> None:
    """Delete the data directory of a replica on one node

    This cannot be undone. A directory that a service uses cannot be deleted until the service is
    stopped. If the node has been removed, the cluster only forgets the directory.
    """
    await _remove(control, replica, node)
    click.echo(replica)


async def _remove(control: Control, replica: str, node: str) -> None:
    request = RemoveDataRequest(replica=replica, node=node)
    await control.data.RemoveData(request, timeout=_REMOVE_SECONDS)


async def delete_stack_data(control: Control, stack: str) -> int:
    """Delete each copy of a removed stack's directories, and return the exit status."""
    listed = await control.data.ListData(ListDataRequest())
    # A service of another stack may still use one of them.
    used = {item.replica for item in listed.directories if item.state not in ("orphaned", "stale")}
    status = 0
    for directory in listed.directories:
        if not stack or directory.stack != stack:
            continue
        subject = f"data {directory.replica} on {directory.hostname}"
        if directory.replica in used:
            click.echo(f"Keeping {subject}: another service uses it")
            continue
        click.echo(f"Deleting {subject}")
        try:
            await _remove(control, directory.replica, directory.node_id)
        except aio.AioRpcError as error:
            click.echo(f"failed to delete {subject}: {error.details()}", err=True)
            status = 1
    return status
