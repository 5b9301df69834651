"""The simulation detects injected bugs within a few seeds and names the violated invariant."""

from itertools import count

from swarmd.api import breakers, runs
from workers.agent.tasks.local_restarts import LocalRestarts
from workers.agent.tasks.task_manager import TaskManager
from workers.manager.dispatcher import assignments, status_updates
from workers.manager.ipam import address_pool
from workers.manager.orchestrators import (
    job_plan,
    restart_breaker,
    restart_governor,
    run_plan,
    start_order,
    update_plan,
)
from workers.manager.placement import affinity
from workers.manager.scheduler import filters
from workers.simulation.disk import SimulatedBackend
from workers.simulation.scenario import Plan, Scenario

MAX_SEEDS = 60


def first_violation(plan=Plan(), first=0):  # noqa: B008  Plan is frozen
    """Return the first violated invariant. `first` skips seeds that are known to find nothing."""
    for seed in range(first, first + MAX_SEEDS):
        violation = Scenario(seed, plan).run().violation
        if violation is not None:
            return violation.invariant
    return "none"


def test_scheduler_that_ignores_reservations(monkeypatch):
    monkeypatch.setattr(filters, "_resources", lambda demand: None)
    assert "room" == first_violation(first=11)


def test_scheduler_that_ignores_constraints(monkeypatch):
    monkeypatch.setattr(filters, "_constraints", lambda task: None)
    assert "placed" == first_violation()


def test_restart_that_does_not_wait_for_old_task(monkeypatch):
    monkeypatch.setattr(start_order, "may_be_running", lambda tx, task: False)
    assert "one-per-slot" == first_violation(first=6)


def test_dispatcher_that_accepts_stale_states(monkeypatch):
    def apply_any(task, status, manager_id, now):
        task.status.CopyFrom(status)
        return True

    monkeypatch.setattr(status_updates, "apply_status", apply_any)
    assert "forward" == first_violation(Plan(faults=("network",)))


def test_disk_that_loses_writes(monkeypatch):
    writes, write = count(), SimulatedBackend._write

    def lossy_write(self, version, rows):
        if next(writes) % 5:
            write(self, version, rows)

    monkeypatch.setattr(SimulatedBackend, "_write", lossy_write)
    assert "durable" == first_violation(Plan(faults=("manager-crash",)))


def test_breaker_that_does_not_suspend_tasks(monkeypatch):
    monkeypatch.setattr(breakers, "suspends", lambda breaker, service: False)
    assert "held" == first_violation(Plan(faults=("alike",)))


def test_breaker_that_never_closes(monkeypatch):
    monkeypatch.setattr(restart_breaker, "hold_seconds", lambda *_: 1e6)
    # Otherwise the governor treats so long a hold as a clock that was set back.
    monkeypatch.setattr(restart_governor, "max_delay", lambda service: 2e6)
    assert "converged" == first_violation(Plan(faults=("alike",)))


def test_dispatcher_that_omits_secrets(monkeypatch):
    monkeypatch.setattr(assignments, "dependencies", lambda task: ())
    assert "given" == first_violation(Plan(faults=()))


def test_update_that_never_completes(monkeypatch):
    monkeypatch.setattr(update_plan.Rollout, "_complete", lambda self, step, now: None)
    assert "converged" == first_violation(Plan(faults=()), first=4)


def test_job_that_ignores_max_concurrent(monkeypatch):
    monkeypatch.setattr(job_plan, "_is_active", lambda task: False)
    assert "job" == first_violation(Plan(faults=("tasks",), nodes=5, services=5), first=38)


def test_status_update_dropped_on_full_disk(monkeypatch):
    monkeypatch.setattr(status_updates.StatusUpdates, "_requeue", lambda self, batch: None)
    assert "converged" == first_violation(Plan(faults=("full-disk",)))


def test_updater_that_does_not_monitor_first_batch(monkeypatch):
    monkeypatch.setattr(update_plan.Rollout, "_first_batch_deadline", lambda self: 0.0)
    assert "first-batch" == first_violation(Plan(faults=()), first=6)


def test_new_leader_that_reuses_addresses(monkeypatch):
    monkeypatch.setattr(address_pool, "is_in_use", lambda tx, network_id, address: False)
    assert "addresses" == first_violation(Plan(faults=("manager-crash",)))


def test_task_that_ignores_dependencies(monkeypatch):
    monkeypatch.setattr(start_order, "unmet_dependencies", lambda tx, service: {})
    assert "waits" == first_violation(Plan(faults=()), first=8)


def test_leader_that_ignores_last_run(monkeypatch):
    created_at = lambda service: service.meta.created_at.ToSeconds()  # noqa: E731
    monkeypatch.setattr(runs, "_processed_until", created_at)
    assert "runs" == first_violation(Plan(faults=()))


def test_schedule_that_never_triggers(monkeypatch):
    monkeypatch.setattr(run_plan, "step", lambda *args: None)
    assert "converged" == first_violation(Plan(faults=()))


def test_agent_that_never_restarts_locally(monkeypatch):
    monkeypatch.setattr(LocalRestarts, "reconcile", lambda self: None)
    assert first_violation(Plan(faults=("isolated-crash",))) == "local-restart"


def test_shutdown_that_leaves_tasks_running(monkeypatch):
    async def skip(self):
        pass

    monkeypatch.setattr(TaskManager, "stop_for_shutdown", skip)
    assert first_violation(Plan(faults=("reboot",))) == "shutdown"


def test_scheduler_that_ignores_pins(monkeypatch):
    monkeypatch.setattr(affinity, "resolve", lambda tx, task: affinity.NONE)
    assert first_violation(Plan(faults=("drain",))) == "pinned"
