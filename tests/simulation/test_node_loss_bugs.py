"""The simulation detects injected bugs in leases, node-loss policies and the pause."""

from swarmd.api import node_loss
from tests.simulation.test_bugs_are_caught import first_violation
from workers.manager.placement import loss_policy
from workers.simulation import node_loss as simulated
from workers.simulation.guard import SimulatedGuard
from workers.simulation.scenario import Plan


def use_policy(monkeypatch, labels):
    monkeypatch.setattr(simulated, "_POLICY_PROBABILITY", 1)
    monkeypatch.setattr(simulated, "_FOR_SERVICES", [labels])


def test_node_that_ignores_its_lease(monkeypatch):
    use_policy(monkeypatch, {"swarmd.node-loss": "at-most-one", "swarmd.node-loss.lease": "10s"})
    monkeypatch.setattr(SimulatedGuard, "_expire", lambda *_: None)
    assert first_violation(Plan(faults=("partition",))) in {"ended", "at-most-one"}


def test_leader_that_grants_every_lease(monkeypatch):
    use_policy(monkeypatch, {"swarmd.node-loss": "at-most-one"})
    monkeypatch.setattr(node_loss, "lease_id", lambda service, task: task.id)
    monkeypatch.setattr(loss_policy, "reason_to_keep", lambda *_, **__: "")
    assert "at-most-one" == first_violation(Plan(faults=("partition",), nodes=4))


def test_orchestrator_that_ignores_the_delay(monkeypatch):
    use_policy(monkeypatch, {"swarmd.node-loss.delay": "10s"})
    monkeypatch.setattr(loss_policy, "delay_seconds", lambda *_: 0.0)
    assert "kept" == first_violation(Plan(faults=("partition",)))


def test_orchestrator_that_ignores_the_pause(monkeypatch):
    use_policy(monkeypatch, {})
    monkeypatch.setattr(loss_policy, "_reason_to_wait", lambda *_: "")
    assert "paused" == first_violation(Plan(faults=("mass-partition",)))
