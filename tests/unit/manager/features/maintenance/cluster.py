"""A control plane with the Maintenance service."""

from random import Random

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.maintenance_pb2 import RebalanceRequest, ReplaceTasksRequest
from swarmd.rules.lifecycle import moves
from tests.unit.manager.control_plane import ControlPlane, service
from workers.manager.features.maintenance.server import MaintenanceApi

START_FIRST = api.UpdateConfig.UpdateOrder.START_FIRST
STOP_FIRST = api.UpdateConfig.UpdateOrder.STOP_FIRST


def web(order=START_FIRST, parallelism=1, delay=0, **fields):
    built = service("web", **fields)
    built.spec.update.CopyFrom(
        api.UpdateConfig(order=order, parallelism=parallelism, delay=times.duration(delay))
    )
    return built


class MaintenanceCluster(ControlPlane):
    @property
    def api(self):
        return MaintenanceApi(self.store, self.clock, Random(1))

    async def set_availability(self, name, value):
        await self.change(self.node(name), lambda node: setattr(node.spec, "availability", value))

    async def replace(self, task):
        await self.api.ReplaceTasks(ReplaceTasksRequest(task_ids=[task.id]), None)
        await self.settle()

    async def rebalance(self, **fields):
        response = await self.api.Rebalance(RebalanceRequest(**fields), None)
        await self.settle()
        return response

    def outcome(self, old):
        slot = [task for task in self.store.view().tasks.find() if task.slot == old.slot]
        return moves.outcome(old, slot, self.node(old.node_id))

    def serving(self, svc):
        """Return the nodes of the running tasks, in slot order."""
        return [task.node_id for task in self.running(svc)]
