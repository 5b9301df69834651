"""The `swarmctl node pair` and `swarmctl node convert` commands."""

import click

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.protos.maintenance_pb2 import PairNodesRequest, TransferRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import display_name, list_all, list_tasks, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.completion import complete_names
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout import moves, transfers
from swarmd.errors import FailedPreconditionError, InvalidArgumentError
from swarmd.rules.scheduling import pairs


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl node pair worker1
    swarmctl node pair 4mvg1zqh4c8d t0c3kx9wq1ab
    """,
)
@click.argument("host", shell_complete=complete_names("node"))
@click.argument("other", metavar="[NODE]", required=False, shell_complete=complete_names("node"))
@with_control
async def pair(control: Control, host: str, other: str | None) -> None:
    """Pair the Docker Engine and the swarmd node of one host

    Specify the hostname that both nodes have, or the two nodes. The newer node gets the labels and
    the availability of the older one, and both satisfy constraints on the ID or manager role of
    either. Running tasks are not affected.
    """
    if other is None:
        both = [node for node in await _find_named(control, host) if not nodes.is_down(node)]
    else:
        both = [await resolve(control, "node", name) for name in (host, other)]
    match both:
        case [first, second]:
            request = PairNodesRequest(first_id=first.id, second_id=second.id)
        case _:
            raise InvalidArgumentError(
                f"expected two nodes named {host} that are up, but found {len(both)}: join both the"
                " Docker Engine and swarmd, or specify two IDs from `swarmctl node ls`"
            )
    await control.maintenance.PairNodes(request)
    if first.description.hostname != second.description.hostname:
        warn("the hostnames differ, which node.hostname constraints notice")
    click.echo(f"Paired nodes {first.id} and {second.id}.")


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl node convert worker1
    swarmctl node convert --to engine worker1
    """,
)
@click.argument("host", shell_complete=complete_names("node"))
@click.option(
    "--to",
    type=click.Choice(("swarmd", "engine")),
    default="swarmd",
    help="Keep the swarmd node (default) or the Docker Engine",
)
@transfers.options
@with_control
async def convert(
    control: Control,
    host: str,
    *,
    to: str,
    dry_run: bool,
    force: bool,
    timeout_seconds: float | None,
) -> None:
    """Turn a paired host into a single node

    The remaining tasks of the host's Docker Engine restart on its swarmd node, with their local
    volumes. The engine is then removed from the cluster. Move its networks first, with `swarmctl
    network move`. If the command is interrupted, run it again.
    """
    node = await _find_paired(control, host, engine=to == "swarmd")
    before = list(filter(tasks.is_assigned, await list_tasks(control, node_ids=[node.id])))
    request = TransferRequest(vacated_node_id=node.id, dry_run=dry_run, force=force)
    await transfers.start(control, request)
    if dry_run:
        return
    await moves.follow(control, list(filter(tasks.belongs_to_service, before)), timeout_seconds)
    remaining = list(filter(tasks.is_assigned, await list_tasks(control, node_ids=[node.id])))
    if remaining and not force:
        raise FailedPreconditionError(
            f"task {display_name(remaining[0])} has not stopped on node {node.id}: run this command"
            " again, or remove the node anyway with --force"
        )
    await control.api.RemoveNode(api.RemoveNodeRequest(node_id=node.id, force=True))
    command = "docker swarm leave" if to == "swarmd" else "swarmd leave"
    click.echo(printable(f"Removed node {node.id}. Run `{command}` on {display_name(node)}."))


async def _find_named(control: Control, host: str) -> list[api.Node]:
    members = await list_all(control, "node")
    return [node for node in members if display_name(node).lower() == host.lower()]


async def _find_paired(control: Control, host: str, *, engine: bool) -> api.Node:
    """Return the Docker Engine or the swarmd node of a host, given its name or either node."""
    named = await _find_named(control, host) or [await resolve(control, "node", host)]
    node_ids = {
        node.id if nodes.is_foreign(node) == engine else pairs.partner_id(node)
        for node in named
        if pairs.partner_id(node)
    }
    if not node_ids:
        raise FailedPreconditionError(
            f"{host} is not paired: it is converted already, or needs `swarmctl node pair` first"
        )
    if len(node_ids) > 1:
        raise InvalidArgumentError(f"several hosts are named {host}: specify a node ID")
    node: api.Node = await resolve(control, "node", node_ids.pop())
    return node
