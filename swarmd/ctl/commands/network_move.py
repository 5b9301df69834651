"""The `swarmctl network move` command."""

from collections.abc import Sequence

import click

from swarmd.api import networks
from swarmd.api.protos.maintenance_pb2 import TransferRequest
from swarmd.ctl.client.connection import Control, with_control
from swarmd.ctl.client.resolve import list_all, list_labelled, resolve
from swarmd.ctl.command_line.click_extensions import SwarmCommand
from swarmd.ctl.completion import complete_names
from swarmd.ctl.rollout import moves, transfers
from swarmd.errors import NotFoundError
from swarmd.rules import labels


@click.command(
    cls=SwarmCommand,
    examples="""
    swarmctl network move --all --dry-run
    swarmctl network move --stack shop
    swarmctl network move --to engines front back
    """,
)
@click.argument("names", metavar="[NETWORK]...", nargs=-1, shell_complete=complete_names("network"))
@click.option("-a", "--all", "all_networks", is_flag=True, help="Move all overlay networks")
@click.option("--stack", "stacks", multiple=True, help="Move the networks that a stack uses")
@click.option(
    "--to",
    type=click.Choice(("nodes", "engines")),
    default="nodes",
    help="Move to swarmd nodes (default) or to Docker Engines",
)
@click.option("-d", "--detach", is_flag=True, help="Do not wait for the new tasks")
@transfers.options
@with_control
async def move(
    control: Control,
    names: tuple[str, ...],
    *,
    all_networks: bool,
    stacks: tuple[str, ...],
    to: str,
    detach: bool,
    dry_run: bool,
    force: bool,
    timeout_seconds: float | None,
) -> None:
    """Move networks between Docker Engines and swarmd nodes

    All tasks on the networks restart at once. On a host whose nodes are paired, they stay on that
    host. Nothing changes if a task would have no node or lose its local data. Naming an ingress
    network moves the services that have published ports but no other network.
    """
    if bool(names or stacks) == all_networks:
        raise click.UsageError("specify either networks and stacks, or --all")
    overlays = [n.id for n in await list_all(control, "network") if networks.spans_nodes(n)]
    selected = [(await resolve(control, "network", name)).id for name in names]
    for stack in stacks:
        selected += await _stack_networks(control, stack, overlays)
    request = TransferRequest(
        network_ids=overlays if all_networks else selected,
        to_engines=to == "engines",
        dry_run=dry_run,
        force=force,
    )
    response = await transfers.start(control, request)
    if response.changes and not (dry_run or detach):
        await moves.follow_changes(control, response.changes, timeout_seconds)


async def _stack_networks(control: Control, stack: str, overlays: Sequence[str]) -> list[str]:
    if not stack:
        raise click.UsageError("--stack requires a name")
    members = await list_labelled(control, "service", {labels.STACK: stack})
    own = await list_labelled(control, "network", {labels.STACK: stack})
    if not (members or own):
        raise NotFoundError("stack", stack)
    used = {config.target for s in members for config in s.spec.task.networks or s.spec.networks}
    return sorted(used.union(network.id for network in own).intersection(overlays))
