"""Drains and rebalancing finish even if the leader changes, and their invariants detect bugs."""

import asyncio
from itertools import count

import pytest

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.maintenance_pb2 import RebalanceRequest
from swarmd.rules.lifecycle import moves
from tests.simulation.interrupted import FAULTS, START_FIRST, InterruptedScenario, spec
from workers.manager.features.maintenance.server import MaintenanceApi
from workers.manager.orchestrators import move_plan

Availability = api.NodeSpec.Availability
STOP_FIRST = api.UpdateConfig.UpdateOrder.STOP_FIRST
STRIDE = 2


class MoveScenario(InterruptedScenario):
    """Four replicas on two nodes, which are drained or rebalanced and then interrupted."""

    def __init__(self, operation, order, interrupt, at):
        service = spec(order=order)
        service.replicated.replicas = 4
        super().__init__(service, getattr(self, operation), interrupt, at)

    async def _run_script(self, faults, checker):
        self._checker = checker
        return await super()._run_script(faults, checker)

    async def drain(self, faults, _):
        await faults.user.set_availability(next(iter(faults.hosts)), Availability.DRAIN)

    async def rebalance(self, faults, _):
        manager = faults.manager
        await MaintenanceApi(manager.store, manager.clock, faults.rng).Rebalance(
            RebalanceRequest(), None
        )

    def _bootstrap(self, disk):
        nodes = super()._bootstrap(disk)
        self._first_node = nodes[0].id
        return nodes

    @property
    def counts(self):
        running = filter(tasks.is_running, self._checker.cluster.tasks.values())
        on_first = [task.node_id == self._first_node for task in running]
        return on_first.count(True), on_first.count(False)


class RebalanceScenario(MoveScenario):
    """The first node is drained and activated again before the interruption is armed."""

    _is_prepared = False

    async def _wait_converged(self, faults, checker):
        violation = await super()._wait_converged(faults, checker)
        if not self._is_prepared:
            self._is_prepared = True
            await self.drain(faults, "")
            violation = violation or await super()._wait_converged(faults, checker)
            await faults.user.set_availability(self._first_node, Availability.ACTIVE)
        return violation


CASES = {"drain": (MoveScenario, (0, 4)), "rebalance": (RebalanceScenario, (2, 2))}


@pytest.mark.parametrize("order", [START_FIRST, STOP_FIRST])
@pytest.mark.parametrize("operation", CASES)
def test_leader_change_does_not_change_the_outcome(operation, order):
    scenario, expected = CASES[operation]
    for at in count(2, STRIDE):
        run = scenario(operation, order, FAULTS["the manager crashes"], at)
        assert (run.run().violation, run.counts) == (None, expected), f"at commit {at}"
        if not run.reached:
            break
    assert at > 3 * STRIDE


class UnreachableTargetScenario(MoveScenario):
    """A drain whose only destination loses power just before the drain begins."""

    def __init__(self):
        super().__init__("drain", START_FIRST, FAULTS["the manager crashes"], at=10_000)
        self._initial_spec.annotations.labels["swarmd.node-loss"] = "never"

    async def drain(self, faults, service_id):
        target = list(faults.hosts.values())[1]
        target.lose_power()
        await super().drain(faults, service_id)
        await asyncio.sleep(30)
        self.wanted_on_target = [
            task for task in self._checker.cluster.tasks_on(target.node_id) if tasks.is_wanted(task)
        ]
        target.start()


def test_node_loss_policy_keeps_replicas_but_not_unfinished_replacements():
    run = UnreachableTargetScenario()
    assert (run.run().violation, run.counts) == (None, (0, 4))
    assert [moves.source_id(task) for task in run.wanted_on_target] == ["", ""]


@pytest.mark.parametrize(
    ("method", "bug"),
    [
        ("_can_take_over", lambda self, new: tasks.is_assigned(new)),
        ("_choose_batch", lambda self, queued, slots: queued),
    ],
)
def test_mover_that_ignores_the_update_settings_is_caught(monkeypatch, method, bug):
    monkeypatch.setattr(move_plan.Planner, method, bug)
    run = MoveScenario("drain", START_FIRST, FAULTS["the manager crashes"], at=10_000)
    assert run.run().violation.invariant == "moves"
