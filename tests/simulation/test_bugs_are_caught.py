"""A bug put in on purpose is found within a few seeds, and called by its name."""

from itertools import count

import pytest

from swarmd.api import breakers, runs
from workers.agent.tasks.local_restarts import LocalRestarts
from workers.agent.tasks.task_manager import TaskManager
from workers.manager.dispatcher import assignments, status_updates
from workers.manager.ipam import address_pool
from workers.manager.orchestrators import (
    job_plan,
    restart_breaker,
    restart_governor,
    restarts,
    run_plan,
    start_order,
    update_plan,
)
from workers.manager.placement import affinity
from workers.manager.scheduler import filters
from workers.simulation.disk import SimulatedBackend
from workers.simulation.scenario import Plan, Scenario

MOST_SEEDS = 60


def first_violation(plan=Plan(), first=0):  # noqa: B008  it is frozen
    """Of the seeds from `first` on: those before it take long, and find nothing today."""
    for seed in range(first, first + MOST_SEEDS):
        violation = Scenario(seed, plan).run().violation
        if violation is not None:
            return violation.invariant
    return "none"


@pytest.mark.timeout(120)
def test_a_scheduler_that_ignores_reservations(monkeypatch):
    monkeypatch.setattr(filters, "_resources", lambda demand: None)
    assert "room" == first_violation(first=7)


@pytest.mark.timeout(120)
def test_a_scheduler_that_ignores_constraints(monkeypatch):
    monkeypatch.setattr(filters, "_constraints", lambda task: None)
    assert "placed" == first_violation()


@pytest.mark.timeout(120)
def test_a_restart_that_does_not_wait_for_the_old_task(monkeypatch):
    monkeypatch.setattr(restarts, "_stops_still", lambda task, tx: False)
    assert "one-per-slot" == first_violation(first=6)


@pytest.mark.timeout(120)
def test_a_dispatcher_that_lets_states_go_back(monkeypatch):
    def apply_any(task, status, manager_id, now):
        task.status.CopyFrom(status)
        return True

    monkeypatch.setattr(status_updates, "apply_status", apply_any)
    assert "forward" == first_violation(Plan(faults=("network",)))


@pytest.mark.timeout(120)
def test_a_disk_that_forgets_what_it_took(monkeypatch):
    writes, write = count(), SimulatedBackend._write

    def forgetful(self, version, rows):
        if next(writes) % 5:
            write(self, version, rows)

    monkeypatch.setattr(SimulatedBackend, "_write", forgetful)
    assert "durable" == first_violation(Plan(faults=("manager-crash",)))


@pytest.mark.timeout(120)
def test_a_breaker_that_holds_nothing(monkeypatch):
    monkeypatch.setattr(breakers, "suspends", lambda breaker, service: False)
    assert "held" == first_violation(Plan(faults=("alike",)))


@pytest.mark.timeout(120)
def test_a_breaker_that_never_lets_go(monkeypatch):
    monkeypatch.setattr(restart_breaker, "hold_seconds", lambda times_opened, random: 1e6)
    # Otherwise the governor treats so long a hold as a clock that was set back.
    monkeypatch.setattr(restart_governor, "MAX_BACKOFF_SECONDS", 2e6)
    assert "converged" == first_violation(Plan(faults=("alike",)))


@pytest.mark.timeout(120)
def test_a_dispatcher_that_forgets_the_secrets(monkeypatch):
    monkeypatch.setattr(assignments, "dependencies", lambda task: ())
    assert "given" == first_violation(Plan(faults=()))


@pytest.mark.timeout(120)
def test_an_update_that_never_ends(monkeypatch):
    monkeypatch.setattr(update_plan.Rollout, "_complete", lambda self, step, now: None)
    assert "converged" == first_violation(Plan(faults=()), first=4)


@pytest.mark.timeout(120)
def test_a_job_that_runs_everything_at_once(monkeypatch):
    monkeypatch.setattr(job_plan, "_is_at_work", lambda task: False)
    assert "job" == first_violation(Plan(faults=("tasks",), nodes=5, services=5), first=28)


@pytest.mark.timeout(120)
def test_a_report_that_is_dropped_where_the_disk_is_full(monkeypatch):
    monkeypatch.setattr(status_updates.StatusUpdates, "_put_back", lambda self, batch: None)
    assert "converged" == first_violation(Plan(faults=("full-disk",)))


@pytest.mark.timeout(120)
def test_an_updater_that_watches_no_first_batch(monkeypatch):
    monkeypatch.setattr(update_plan.Rollout, "_first_watched_until", lambda self: 0.0)
    assert "first-batch" == first_violation(Plan(faults=()), first=6)


@pytest.mark.timeout(120)
def test_a_new_leader_that_looks_at_no_address(monkeypatch):
    monkeypatch.setattr(address_pool, "is_in_use", lambda tx, network_id, address: False)
    assert "addresses" == first_violation(Plan(faults=("manager-crash",)))


@pytest.mark.timeout(120)
def test_a_task_that_waits_for_nobody(monkeypatch):
    monkeypatch.setattr(start_order, "unmet_dependencies", lambda tx, service: {})
    assert "waits" == first_violation(Plan(faults=()), first=8)


@pytest.mark.timeout(120)
def test_a_leader_that_forgets_which_run_was_the_last(monkeypatch):
    made = lambda service: service.meta.created_at.ToSeconds()  # noqa: E731
    monkeypatch.setattr(runs, "_dealt_with_until", made)
    assert "runs" == first_violation(Plan(faults=()))


@pytest.mark.timeout(120)
def test_a_schedule_that_nobody_follows(monkeypatch):
    monkeypatch.setattr(run_plan, "step", lambda *told: None)
    assert "converged" == first_violation(Plan(faults=()))


@pytest.mark.timeout(120)
def test_agent_that_never_restarts_locally(monkeypatch):
    monkeypatch.setattr(LocalRestarts, "reconcile", lambda self: None)
    assert first_violation(Plan(faults=("isolated-crash",))) == "local-restart"


@pytest.mark.timeout(120)
def test_shutdown_that_leaves_tasks_running(monkeypatch):
    async def skip(self):
        pass

    monkeypatch.setattr(TaskManager, "stop_for_shutdown", skip)
    assert first_violation(Plan(faults=("reboot",))) == "shutdown"


@pytest.mark.timeout(120)
def test_scheduler_that_ignores_pins(monkeypatch):
    monkeypatch.setattr(affinity, "resolve", lambda tx, task: affinity.NONE)
    assert first_violation(Plan(faults=("drain",))) == "pinned"
