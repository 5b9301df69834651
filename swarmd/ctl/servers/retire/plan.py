"""Print what a retirement will do, and refuse one that cannot finish."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass
from typing import Self

import click

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.maintenance_pb2 import Holding, PlanRequest, TaskChange
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.output.table import printable_text
from swarmd.ctl.servers import proxies
from swarmd.ctl.servers.roll.plan import replica_name, show_line
from swarmd.ctl.servers.waiting import listed
from swarmd.errors import FailedPreconditionError
from swarmd.rpc import holdings
from swarmd.rules.scheduling import pairs


@dataclass(frozen=True, slots=True)
class Plan:
    """The effect of retiring one node."""

    node: api.Node
    members: Sequence[api.Node]
    held: Sequence[Holding]
    changes: Sequence[TaskChange]
    """What happens to the working replicas on a node that runs."""
    proxy_hosts: Collection[str]

    @classmethod
    async def read(cls, control: Control, node: api.Node, service_ids: Collection[str]) -> Self:
        held = await holdings.read(control.channel, node.id)
        if any(item.kind == Holding.UPLOAD and item.blocks for item in held):
            await holdings.wait_for_copies(control.channel, node.id)
            held = await holdings.read(control.channel, node.id)
        targets = {item.name: item.target_id for item in held if item.target_id}
        response = await control.maintenance.Plan(
            PlanRequest(drained_node_ids=[node.id], data_targets=targets)
        )
        changes = [
            change
            for change in response.changes
            if change.from_node_id == node.id and change.service_id in service_ids
        ]
        members = await list_all(control, "node")
        return cls(node, members, held, changes, await proxies.read_errors(control))

    @property
    def lost(self) -> list[Holding]:
        """What the cluster will no longer have."""
        if nodes.is_down(self.node):
            return [item for item in self.held if item.kind != Holding.QUORUM]
        return [item for item in self.held if item.kind == Holding.UNUSED_DATA]

    @property
    def has_proxy(self) -> bool:
        return self.node.description.hostname in self.proxy_hosts

    def check(self) -> None:
        """Raise FailedPreconditionError if the quorum would be lost or something cannot move."""
        name, is_down = display_name(self.node), nodes.is_down(self.node)
        blocking = [
            item
            for item in self.held
            if item.blocks and (item.kind == Holding.QUORUM or not is_down)
        ]
        if blocking:
            text = holdings.describe(f"cannot retire {name}, because it has", blocking)
            raise FailedPreconditionError(text)
        if obstacles := [] if is_down else list(self._find_obstacles()):
            raise FailedPreconditionError(listed(f"cannot retire {name}", obstacles))

    def _find_obstacles(self) -> Iterator[str]:
        if self.has_proxy and len(self.proxy_hosts) == 1:
            yield "no other node serves the domains: see `swarmctl proxy enable --help`"
        for change in self.changes:
            if change.action == TaskChange.UNAVAILABLE:
                yield (
                    f"{replica_name(change)} cannot move ({change.reason}): add a node, or scale"
                    f" down or stop {change.service_name}"
                )

    def show(self) -> None:
        name, is_down = display_name(self.node), nodes.is_down(self.node)
        show_line(f"Plan for {name}{', which is down' if is_down else ''}:")
        for number, (step, *details) in enumerate(self._steps(), 1):
            show_line(f"{number}. {step}", 2)
            for line in details:
                show_line(line, 5)
        if self.lost:
            heading = "The cluster loses" if is_down else "This stays on the host, and is not moved"
            click.echo(printable_text(holdings.describe(heading, self.lost, is_lost=is_down)))
        if is_down:
            advice = "To keep them, start the server and repeat this command. " if self.lost else ""
            show_line(f"{advice}Continue only if {name} is off, or its programs could run twice.")
        elif self.has_proxy:
            show_line(f"{name} serves the domains: remove it from DNS or the load balancer first.")
        if nodes.is_manager(self.node) and sum(map(nodes.is_manager, self.members)) % 2:
            show_line("An even number of managers remains: add or retire another one afterwards.")

    def _steps(self) -> Iterator[list[str]]:
        names = {node.id: display_name(node) for node in self.members}
        if not nodes.is_down(self.node):
            for item in self.held:
                if item.target_id:
                    yield [
                        f"Move {item.description} to {names.get(item.target_id)}",
                        "its services are down during the copy",
                    ]
            yield ["Drain the node", *self._describe_changes()]
        if nodes.is_manager(self.node):
            yield ["Demote it"]
        if not nodes.is_down(self.node):
            yield ["Disable its unit, and leave the cluster"]
        yield ["Remove the node"]

    def _describe_changes(self) -> Iterator[str]:
        for title, action in (("moves", TaskChange.MOVE), ("stops", TaskChange.STOP)):
            if found := [replica_name(item) for item in self.changes if item.action == action]:
                yield f"{title}: {', '.join(found)}"
        yield from dict.fromkeys(
            f"note on {item.service_name}: {item.reason}"
            for item in self.changes
            if item.action == TaskChange.MOVE and item.reason
        )


def check_kind(node: api.Node) -> None:
    """Raise FailedPreconditionError for a running node whose host has a Docker Engine node."""
    name = display_name(node)
    if nodes.is_ready(node) and pairs.partner_id(node):
        raise FailedPreconditionError(
            f"{name} shares its host with another node: run `swarmctl node convert` first"
        )
    if nodes.is_ready(node) and nodes.is_foreign(node):
        raise FailedPreconditionError(
            f"{name} does not run swarmd: run `swarmctl node drain --wait {name}`, then"
            " `docker swarm leave` there, and repeat this command"
        )
