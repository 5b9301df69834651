"""The steps of a retirement."""

import contextlib
import copy
import time
from dataclasses import dataclass
from functools import partial
from typing import Final

import click
from grpc import StatusCode, aio

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.data_pb2 import DataMove, MoveDataRequest
from swarmd.api.protos.maintenance_pb2 import Holding
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, resolve
from swarmd.ctl.output.table import printable
from swarmd.ctl.rollout import data_moves, drains, moves
from swarmd.ctl.servers.logins import NodeHost
from swarmd.ctl.servers.retire.plan import Plan
from swarmd.ctl.servers.roll import draining, health, hosts
from swarmd.ctl.servers.roll.position import Lock
from swarmd.ctl.servers.roll.turn import BALANCER_SECONDS, STABLE_SECONDS
from swarmd.ctl.servers.waiting import report, retry, wait_until_clear
from swarmd.errors import FailedPreconditionError, SwarmError
from swarmd.rpc import holdings
from swarmd.rpc.rolls import Step
from swarmd.rpc.updates import update_object

# The unit comes first, because a host that has left would create a cluster at its next boot. The
# leader has just confirmed that the node has no data, apart from what the operator has accepted.
_LEAVE: Final = """
if systemctl cat swarmd >/dev/null 2>&1; then
  systemctl -q disable swarmd || exit
else
  echo "Warning: swarmd has no systemd unit here: make sure that it does not start at boot"
fi
output=$(swarmd leave --force 2>&1) || { echo "$output"; exit 1; }
"""


@dataclass(frozen=True, slots=True)
class Steps:
    """One run, which continues from the state of the cluster."""

    control: Control
    lock: Lock
    plan: Plan
    server: NodeHost | None
    """None if the node is down."""
    seconds: float

    async def run(self) -> None:
        await draining.restore_others(self.control, self.plan.members, self.plan.node.id)
        if self.server:
            # A drained node could not take a replica back if its move fails.
            await self._move_data()
            await self._drain()
            await self._move_data()  # of any replica that was created in the meantime
            await self._check_holdings()
        await self._demote()
        if self.server:
            await self._check_holdings()
            self.lock.position.step = Step.LEAVE
            await self._announce("Leaving the cluster")
            key = f"{self.lock.position.id}.leave"
            await hosts.run(self.server.shell, "`swarmd leave`", _LEAVE, key)
        await self._announce("Removing the node")
        await retry(self._remove, self.seconds)

    async def _move_data(self) -> None:
        while movable := [item for item in await self._read_holdings() if item.target_id]:
            replica = movable[0].name
            await self._announce(f"Moving {movable[0].description}")
            request = MoveDataRequest(replica=replica, node_id=movable[0].target_id)
            started = await retry(partial(self.control.data.MoveData, request), self.seconds)
            result = await data_moves.follow(self.control, replica, started, report)
            if result.state != DataMove.SUCCEEDED:
                advice = f"\nFix the cause, or choose a node: swarmctl data move {replica} NODE"
                failure = data_moves.describe_failure(replica, result)
                raise SwarmError(failure if result.switched_at else failure + advice)
            if result.source.node_id != self.plan.node.id:
                raise SwarmError(
                    f"{replica} has several copies: compare them in `swarmctl data ls`"
                )

    async def _drain(self) -> None:
        await self._announce("Draining the node")
        node, expected = await self._read_node(), self.lock.position.running
        leaving = await retry(partial(drains.list_leaving, self.control, [node]), self.seconds)
        withdrawn_at = time.monotonic() + (BALANCER_SECONDS if self.plan.has_proxy else 0)
        await self._update(availability=api.NodeSpec.DRAIN)
        try:
            working = [task for task in leaving if task.service_id in expected]
            await moves.follow(self.control, working, self.seconds, drained=[node.id], quiet=True)
        except SwarmError:
            with contextlib.suppress(SwarmError, aio.AioRpcError):  # the replicas can then return
                await self._update(availability=node.spec.availability)
            raise

        async def find_problems() -> list[str]:
            states = await health.read_services(self.control)
            return [
                *await draining.unfinished_tasks(self.control, node.id),
                *health.worsened_services(states, expected),
            ]

        stable_seconds = max(STABLE_SECONDS, withdrawn_at - time.monotonic())
        await wait_until_clear(find_problems, self.seconds, stable_seconds)

    async def _check_holdings(self) -> None:
        """Refuse to continue if something has arrived since the plan."""
        await retry(
            partial(holdings.wait_for_copies, self.control.channel, self.plan.node.id), self.seconds
        )
        if found := [item for item in await self._read_holdings() if item.blocks or item.target_id]:
            heading = f"{display_name(self.plan.node)} now has"
            raise FailedPreconditionError(holdings.describe(heading, found))

    async def _demote(self) -> None:
        async def find_problems() -> list[str]:
            node = await self._read_node()
            is_issued = node.certificate.status.state == api.IssuanceStatus.State.ISSUED
            if nodes.is_manager(node) or (self.server and not is_issued):
                return [f"{display_name(node)} is still a manager"]
            return []

        if nodes.is_manager(await self._read_node()):
            await self._announce("Demoting the node")
        await self._update(desired_role=api.NodeRole.WORKER)
        await wait_until_clear(find_problems, self.seconds)

    async def _remove(self) -> None:
        # Only a node that has left is removed by force, so one that has returned is refused.
        has_left = self.lock.position.step == Step.LEAVE
        try:
            await self.control.api.RemoveNode(
                api.RemoveNodeRequest(node_id=self.plan.node.id, force=has_left)
            )
        except aio.AioRpcError as error:
            if error.code() is not StatusCode.NOT_FOUND:  # the first attempt may have succeeded
                raise

    async def _update(self, **fields: int) -> None:
        async def attempt() -> None:
            node = await self._read_node()
            spec = copy.deepcopy(node.spec)
            spec.annotations.labels.pop(nodes.REBOOTING, None)
            for name, value in fields.items():
                setattr(spec, name, value)
            if spec != node.spec:
                await update_object(self.control.call, node, api.UpdateNodeRequest(spec=spec))

        await retry(attempt, self.seconds)

    async def _read_node(self) -> api.Node:
        read = partial(resolve, self.control, "node", self.plan.node.id)
        node: api.Node = await retry(read, self.seconds)
        return node

    async def _read_holdings(self) -> list[Holding]:
        read = partial(holdings.read, self.control.channel, self.plan.node.id)
        return await retry(read, self.seconds)

    async def _announce(self, step: str) -> None:
        """Print the next step, after confirming that the lock is still held."""
        await retry(self.lock.save, self.seconds)
        click.echo(printable(step), err=True)
