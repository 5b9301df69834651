"""Every invariant detects a deliberate error in the product.

Each error has a seed that detects it. Other changes to the product shift what a seed does, so the
following seeds are tried too. If a test becomes slow, store the seed that `pytest -s` shows.
"""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

import pytest

from swarmd import api
from swarmd.api import conditions, tasks, times
from swarmd.api.conditions import StopReason
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.task_labels import StartReason, TaskLabel
from swarmd.rules.jobs import calendars, due_times, runs
from swarmd.rules.jobs import outcomes as job_outcomes
from swarmd.rules.lifecycle import breakers, dependencies, node_loss, task_restarts
from swarmd.rules.networking import endpoints
from swarmd.rules.releases import deployments
from swarmd.store import WriteTx, by, takeover
from workers.agent.calls import data as data_calls
from workers.agent.data.directories import Directory
from workers.agent.executors.path_calls import TaskCalls
from workers.agent.executors.supervisor.controller import SupervisorController
from workers.agent.networks import routing, view
from workers.agent.networks.ingress.mesh import RoutingMesh
from workers.agent.tasks.local_restarts import LocalRestarts
from workers.agent.tasks.task_manager import TaskManager
from workers.agent.tasks.task_record import TaskRecord
from workers.manager.common.history import migrations, secret_rotation, stack_history
from workers.manager.common.ipam import address_pool, subnets
from workers.manager.common.placement import (
    affinity,
    data_homes,
    exclusive,
    loss_policy,
    unfinished_updates,
)
from workers.manager.control import job_changes, restore, services
from workers.manager.deployments import (
    changes,
    excuses,
    halting,
    locks,
    outcomes,
    phases,
    status_cache,
    tracking,
)
from workers.manager.dispatcher import assignments, status_updates
from workers.manager.features.data import inventory, move_steps
from workers.manager.features.maintenance import forecast, rebalance
from workers.manager.orchestrators import (
    job_plan,
    move_plan,
    new_task,
    reaper,
    reloads,
    run_plan,
    start_order,
    update_plan,
    versions,
)
from workers.manager.orchestrators.replica_restarts import breaker_rules, governor, restart_policy
from workers.manager.reports import states as cache
from workers.manager.reports.alerts import outages as alert_outages
from workers.manager.scheduler import filters
from workers.simulation import deployer, migrator, specs
from workers.simulation import node_loss as simulated
from workers.simulation.engine import Behaviour, Workload
from workers.simulation.faults import KINDS
from workers.simulation.guard import SimulatedGuard
from workers.simulation.invariants import DESCRIPTIONS
from workers.simulation.model import ClusterModel
from workers.simulation.scenario import Plan, Scenario
from workers.simulation.user import User

MAX_SEEDS = 200
Update = api.UpdateStatus.UpdateState


class Bug(NamedTuple):
    invariant: str
    inject: Callable[[pytest.MonkeyPatch], None]
    plan: Plan
    seed: int


BUGS = []


def caught_by(invariant, *faults, seed, **plan):
    """Register a function that injects an error."""

    def register(inject):
        BUGS.append(
            Bug(invariant, inject, Plan(faults=faults, **{"nodes": 3, "services": 3, **plan}), seed)
        )
        return BUGS[-1]

    return register


def use_policy(patch, labels):
    """Give every simulated service these node-loss options."""
    patch.setattr(simulated, "_POLICY_PROBABILITY", 1)
    patch.setattr(simulated, "_FOR_SERVICES", [labels])


def use_frequent_jobs(patch, *, has_dependency=False):
    """Make the simulated services jobs that run every 5 s, apart from their dependency."""

    def change(rng, spec, inventory):
        spec.task.container.image = "host"
        spec.task.container.command[:] = ["serve", str(rng.randrange(1000))]
        spec.annotations.labels.clear()
        if spec.annotations.name == "service1" and has_dependency:
            spec.replicated.replicas = 1  # it never completes
            return
        spec.replicated_job.total_completions = spec.replicated_job.max_concurrent = 1
        spec.annotations.labels["swarmd.cron"] = "*/5 * * * * *"
        if has_dependency and rng.random() < 0.5:
            spec.annotations.labels["swarmd.depends-on"] = "service1=completed"

    patch.setattr(specs, "change", change)
    patch.setattr(User, "_remove", User._update)
    patch.setattr(User, "_scale", User._update)


def use_working_releases(patch, timeout):
    """Let a deployment fail only by exceeding this timeout."""
    patch.setattr(Workload, "apply_outage", lambda self, process: None)
    patch.setattr(deployer, "_TIMEOUTS", [timeout])
    patch.setattr(deployer, "_PATIENCE_SECONDS", [30])


# --- store and dispatcher


@caught_by("versions", seed=0)
def store_that_keeps_the_version_of_tasks(patch):
    stamp = WriteTx.stamp

    def stamp_once(self, meta, *, created):
        version = meta.version.index
        stamp(self, meta, created=created)
        meta.version.index = version or meta.version.index

    patch.setattr(WriteTx, "stamp", stamp_once)


@caught_by("durable", "manager-crash", seed=0)
def store_that_does_not_write_nodes(patch):
    serialize = WriteTx._serialize_changes

    def serialize_others(self):
        rows, size = serialize(self)
        return {key: row for key, row in rows.items() if row.kind != "node"}, size

    patch.setattr(WriteTx, "_serialize_changes", serialize_others)


@caught_by("forward", "network", seed=3)
def dispatcher_that_accepts_stale_states(patch):
    def apply_any(task, status, manager_id, now):
        task.status.CopyFrom(status)
        return True

    patch.setattr(status_updates, "apply_status", apply_any)


@caught_by("ended", seed=0)
def dispatcher_that_stores_running_as_complete(patch):
    apply_status = status_updates.apply_status

    def apply_next(task, *args):
        changed = apply_status(task, *args)
        if tasks.is_running(task):
            task.status.state = api.TaskState.COMPLETE
        return changed

    patch.setattr(status_updates, "apply_status", apply_next)


@caught_by("given", seed=0)
def dispatcher_that_omits_secrets(patch):
    patch.setattr(assignments, "dependencies", lambda task: ())


@caught_by("converged", "full-disk", seed=13)
def dispatcher_that_drops_a_status_on_a_full_disk(patch):
    patch.setattr(status_updates.StatusUpdates, "_requeue", lambda self, batch: None)


@caught_by("history", seed=0, seconds=300, services=1)
def reaper_that_keeps_every_task(patch):
    use_frequent_jobs(patch)
    patch.setattr(reaper, "find_expired", lambda tx, slot: ([], False))


# --- scheduler and allocator


@caught_by("room", seed=3)
def scheduler_that_ignores_reservations(patch):
    patch.setattr(filters, "_resources", lambda demand: None)


@caught_by("placed", seed=4)
def scheduler_that_ignores_constraints(patch):
    patch.setattr(filters, "_constraints", lambda task: None)


@caught_by("ports", seed=4)
def scheduler_that_ignores_host_ports(patch):
    patch.setattr(filters, "_host_ports", lambda demand: None)


@caught_by("max-replicas", seed=46)
def scheduler_that_ignores_the_replica_limit(patch):
    patch.setattr(filters, "_max_replicas", lambda demand: None)


@caught_by("pinned", "drain", seed=1)
def scheduler_that_ignores_pins(patch):
    patch.setattr(affinity, "resolve", lambda tx, task: affinity.NONE)


@caught_by("addresses", "manager-crash", seed=0)
def new_leader_that_reuses_addresses(patch):
    patch.setattr(address_pool, "is_in_use", lambda tx, network_id, address: False)


@caught_by("subnets", seed=2)
def allocator_that_ignores_other_subnets(patch):
    patch.setattr(subnets, "_allocated_subnets", lambda others: iter(()))


# --- restarts


@caught_by("one-per-slot", "tasks", seed=14)
def restart_that_does_not_wait_for_the_old_task(patch):
    patch.setattr(start_order, "may_be_running", lambda tx, task: False)


@caught_by("held", "alike", seed=2)
def breaker_that_does_not_suspend_tasks(patch):
    patch.setattr(breakers, "suspends", lambda breaker, service: False)


@caught_by("converged", "alike", seed=23)
def breaker_that_never_closes(patch):
    patch.setattr(breaker_rules, "hold_seconds", lambda *_: 1e6)
    # Otherwise the governor treats so long a hold as a clock that was set back.
    patch.setattr(governor, "max_delay", lambda service: 2e6)


@caught_by("converged", "tasks", seed=5)
def orchestrator_that_leaves_slots_empty_if_restarts_are_limited(patch):
    """No task of such a slot has ended, so its restart policy is no excuse."""
    create = new_task.create

    def create_unless_limited(tx, template, *args, **kwargs):
        is_skipped = template.spec.restart.max_attempts and not tasks.belongs_to_job(template)
        return None if is_skipped else create(tx, template, *args, **kwargs)

    patch.setattr(new_task, "create", create_unless_limited)


@caught_by("alive", "tasks", seed=0)
def restart_that_raises_an_exception(patch):
    patch.setattr(restart_policy, "next_restart", lambda *_: None)


@caught_by("local-restart", "isolated-crash", seed=26)
def agent_that_never_restarts_locally(patch):
    patch.setattr(LocalRestarts, "reconcile", lambda self: None)


@caught_by("shutdown", "reboot", seed=0)
def shutdown_that_leaves_tasks_running(patch):
    async def skip(self):
        pass

    patch.setattr(TaskManager, "stop_for_shutdown", skip)


# --- stops, routing and hung paths


@caught_by("withdrawn", "hung-program", seed=0)
def unhealthy_task_that_keeps_its_traffic(patch):
    """As in 0.4.0, the task is signalled without a new status or a drain."""
    change, drain = TaskRecord.change, RoutingMesh.drain

    def change_silently(self, state, verdict=""):
        if state.stop_reason is StopReason.UNHEALTHY:
            self.state = state
        change(self, state, verdict)

    async def drain_others(self, task):
        if conditions.stop_reason(task.status):
            await drain(self, task)

    patch.setattr(TaskRecord, "change", change_silently)
    patch.setattr(RoutingMesh, "drain", drain_others)


@caught_by("unhealthy", "hung-program", seed=1)
def option_update_that_erases_a_failure(patch):
    """As in 0.4.0, the update cancels the stop, and then only the exit code counts."""
    update, raise_for_exit = TaskManager.update, SupervisorController._raise_for_exit

    def forget_reason(self, task):
        has_new_options = task.service_annotations != self.task.service_annotations
        if has_new_options and self.state.stop_reason is StopReason.UNHEALTHY:
            self._record.state = replace(self.state, stop_reason=None)
        update(self, task)

    async def use_exit_code(self, status):
        await raise_for_exit(self, replace(status, state="EXITED"))

    patch.setattr(TaskManager, "update", forget_reason)
    patch.setattr(SupervisorController, "_raise_for_exit", use_exit_code)


@caught_by("independent", "hung-path", seed=2)
def hung_path_in_the_shared_thread_pool(patch):
    """As in 0.4.0, except that the status names the path, so that only the delay is detected."""

    async def run(self, function, *args, seconds=None):
        async with self.reporting(lambda: self._task.spec.container.dir):
            return await asyncio.to_thread(function, *args)

    patch.setattr(TaskCalls, "run", run)


@caught_by("independent", "hung-path", seed=0)
def status_that_omits_a_hung_path(patch):
    patch.setattr(TaskManager, "report_delay", lambda self, error: None)


@caught_by("withdrawn", "hung-program", seed=28)
def routing_that_ignores_health(patch):
    patch.setattr(endpoints, "route_unhealthy", lambda records: [])


@caught_by("routes", "agent-restart", seed=0)
def agent_that_starts_with_an_empty_cluster(patch):
    start = routing.Routing.__init__

    def start_empty(self, *args):
        start(self, *args)
        self.records.set(view.Records(is_known=True))

    patch.setattr(routing.Routing, "__init__", start_empty)


@caught_by("rules", seed=1)
def mesh_that_uses_only_one_other_node(patch):
    def keep_first(ports, unreachable):
        return tuple(replace(port, remote_nodes=port.remote_nodes[:1]) for port in ports)

    patch.setattr("workers.agent.networks.ingress.plan.exclude_unreachable", keep_first)


@caught_by("listed", "partition", seed=1)
def listing_that_counts_tasks_on_down_nodes(patch):
    def count_by_state(tx, service_id, _unreachable):
        running = sum(map(tasks.is_running, tx.tasks.find(by.service(service_id))))
        return {"service_id": service_id, "running_tasks": running}

    patch.setattr(services, "_build_status", count_by_state)


@caught_by("alive", seed=0)
def routing_loop_that_survives_an_exception(patch):
    patch.setattr(routing.Routing, "_recompute", None)


# --- updates and dependencies


@caught_by("same-task", seed=4)
def updater_that_changes_tasks_in_place(patch):
    def reload(tx, service, task, now):
        updated = tx.tasks.copy(task.id)
        updated.spec.CopyFrom(service.spec.task)
        return tx.tasks.update(updated)

    patch.setattr(reloads, "reload", reload)


@caught_by("update", seed=7)
def update_that_completes_as_a_rollback(patch):
    transitions = update_plan.TRANSITIONS[Update.UPDATING]
    patch.setitem(transitions, update_plan.Event.DONE, Update.ROLLBACK_COMPLETED)


@caught_by("converged", seed=4)
def update_that_never_completes(patch):
    patch.setattr(update_plan.Rollout, "_complete", lambda self, step, now: None)


@caught_by("first-batch", seed=23)
def updater_that_does_not_monitor_the_first_batch(patch):
    patch.setattr(update_plan.Rollout, "_first_batch_deadline", lambda self: 0.0)


@caught_by("canary", "releases", "node-crash", seed=5)
def restart_that_gives_every_replica_the_canary_spec(patch):
    rules = [rule for rule in versions.RULES if rule.reason is not versions.Reason.CANARY]
    patch.setattr(versions, "RULES", rules)


@caught_by("stays-paused", "bad-release", seed=1)
def scaling_that_resumes_a_paused_update(patch):
    patch.setattr(unfinished_updates, "is_unfinished", lambda tx, service, now: False)


@caught_by("stays-paused", "bad-release", seed=45)
def scaling_that_adds_replicas_of_a_paused_update(patch):
    patch.setattr(versions, "_of_unreached", lambda case: None)


@caught_by("waits", seed=54)
def task_that_ignores_dependencies(patch):
    patch.setattr(start_order, "_unmet", lambda tx, service: {})


@caught_by("new-release", seed=0, services=2)
def new_release_that_counts_as_a_restart(patch):
    use_frequent_jobs(patch, has_dependency=True)

    def mark(task, previous, service):
        TaskLabel.START_REASON.write(task, StartReason.RESTART)

    patch.setattr(start_order, "mark_start_reason", mark)


# --- jobs


@caught_by("job", "tasks", seed=38, nodes=5, services=5)
def job_that_ignores_max_concurrent(patch):
    patch.setattr(job_plan, "is_unfinished", lambda task: False)


def job_error(invariant, seed):
    return caught_by(invariant, "jobs", seed=seed, seconds=30, nodes=2, services=1)


@caught_by("caused", seed=0, services=1)
def leader_that_ignores_the_last_run(patch):
    use_frequent_jobs(patch)
    patch.setattr(due_times, "_processed_until", lambda job: job.meta.created_at.ToSeconds())
    patch.setattr(due_times, "find_not_run", lambda *_: iter(()))  # It would never advance.


@job_error("caused", seed=0)
def cron_parser_that_halves_intervals(patch):
    patch.setattr(calendars, "read", calendars.read.__wrapped__)  # Its cache outlives the test.
    patch.setattr(calendars, "_parse_interval", lambda text: lambda moment: moment + 5)


@job_error("caused", seed=0)
def removed_schedule_that_runs_the_job(patch):
    patch.setattr(runs, "is_scheduled", runs.has_schedule)


@job_error("caused", seed=0)
def change_that_runs_a_scheduled_job(patch):
    def run(tx, service, old):
        runs.begin(service, runs.Run.REQUEST, times.seconds(old.meta.updated_at), 1)

    patch.setattr(job_changes, "_renew_waiting_run", run)


@job_error("caused", seed=6)
def rollback_that_repeats_a_job(patch):
    patch.setattr(dependencies, "skips_rollbacks", lambda *_: False)


@job_error("once", seed=1)
def run_that_starts_over_after_a_boot(patch):
    patch.setattr(runs, "repeats_interrupted", lambda service: True)


@caught_by("once", "migration", "node-crash", seed=6, nodes=1, services=1)
def awaited_service_that_starts_over_after_a_boot(patch):
    patch.setattr(migrator, "_PAUSE_SECONDS", [1])
    patch.setattr(exclusive, "_is_awaited_service", lambda tx, service: False)


@job_error("once", seed=0)
def retries_that_are_not_counted(patch):
    patch.setattr(Workload, "choose_behaviour", lambda *_: Behaviour(runs_for=1.0, exits_with=1))
    patch.setattr(restart_policy, "_attempts", lambda task, slot: 0)


@caught_by("runs", seed=0, services=1)
def due_time_that_is_skipped_silently(patch):
    use_frequent_jobs(patch)
    patch.setattr(Workload, "choose_behaviour", lambda *_: Behaviour(runs_for=7.0))
    patch.setattr(runs, "add_not_run", lambda service, entry: None)


@caught_by("runs", seed=0, services=1)
def run_that_starts_late(patch):
    use_frequent_jobs(patch)
    patch.setattr(run_plan.RunPlan, "wake_at", lambda self: self.now + 20)


@job_error("reported", seed=2)
def interrupted_run_that_counts_as_a_success(patch):
    find_result = job_outcomes.find_result

    def succeed(*args):
        return find_result(*args) and runs.Run(outcome=runs.Run.SUCCEEDED)

    patch.setattr(job_outcomes, "find_result", succeed)


@caught_by("converged", seed=0, services=1)
def schedule_that_never_triggers(patch):
    use_frequent_jobs(patch)
    patch.setattr(run_plan.RunPlan, "step", lambda self: None)


@caught_by("run-spec", seed=3, services=2)
def update_that_leaves_a_waiting_run_alone(patch):
    use_frequent_jobs(patch, has_dependency=True)
    patch.setattr(job_changes, "_renew_waiting_run", lambda tx, service, old: None)


# --- moves and node loss


@caught_by("moves", "drain", "maintenance", seed=6, nodes=2)
def mover_that_ignores_the_update_settings(patch):
    patch.setattr(move_plan.Planner, "_choose_batch", lambda self, queued, slots: queued)
    patch.setattr(move_plan.Planner, "_can_take_over", lambda self, new: tasks.is_assigned(new))


@caught_by("rebalance", "maintenance", seed=5)
def rebalancing_that_moves_tasks_without_a_gain(patch):
    patch.setattr(rebalance._Tree, "gain", lambda self, source_id, destination_id: (1, 1))


@caught_by("plan", "maintenance", seed=2)
def plan_that_ignores_the_drain(patch):
    patch.setattr(forecast, "_edit_node", lambda tx, node_id, request: None)


@caught_by("at-most-one", "partition", seed=5, nodes=4)
def leader_that_grants_every_lease(patch):
    use_policy(patch, {"swarmd.node-loss": "at-most-one"})
    patch.setattr(node_loss, "lease_id", lambda service, task: task.id)
    patch.setattr(loss_policy, "reason_to_keep", lambda *_, **__: "")


@caught_by("ended", "partition", seed=5)
def node_that_ignores_its_lease(patch):
    use_policy(patch, {"swarmd.node-loss": "at-most-one", "swarmd.node-loss.lease": "10s"})
    patch.setattr(SimulatedGuard, "_expire", lambda *_: None)


@caught_by("kept", "partition", seed=12)
def orchestrator_that_ignores_the_delay(patch):
    use_policy(patch, {"swarmd.node-loss.delay": "10s"})
    patch.setattr(loss_policy, "delay_seconds", lambda *_: 0.0)


@caught_by("paused", "mass-partition", seed=2)
def orchestrator_that_ignores_the_pause(patch):
    use_policy(patch, {})
    patch.setattr(loss_policy, "_reason_to_wait", lambda *_: "")


# --- deployments


def deployment_error(invariant, seed):
    return caught_by(invariant, "deployments", seed=seed, seconds=15, services=1)


@deployment_error("lock", seed=8)
def deployment_that_ignores_locks(patch):
    patch.setattr(locks, "acquire", lambda tx, deployment, names: deployment.locks.extend(names))


@deployment_error("migration", seed=3)
def deployment_that_ignores_migrations(patch):
    patch.setattr(changes, "running_migrations", lambda tx, stack: set())


@deployment_error("order", seed=0)
def deployment_that_changes_all_services_at_once(patch):
    patch.setattr(phases, "assign", lambda change: False)


@deployment_error("succeeded", seed=0)
def deployment_that_does_not_wait(patch):
    patch.setattr(status_cache, "get_status", lambda *_: None)


@deployment_error("rolled-back", seed=48)
def rollback_that_keeps_the_new_replica_counts(patch):
    patch.setattr(restore, "_with_state", lambda spec, target: spec)


@deployment_error("good-target", seed=11)
def rollback_that_ignores_outcomes(patch):
    patch.setattr(stack_history, "has_failed", lambda revision: False)


@deployment_error("retained", seed=8)
def history_that_keeps_only_the_latest_revisions(patch):
    def trim(_tx, history):
        del history.revisions[:-2]

    patch.setattr(stack_history, "trim", trim)


@deployment_error("final", seed=3)
def runner_that_continues_a_cancelled_deployment(patch):
    ended = (Deployment.SUCCEEDED, Deployment.FAILED, Deployment.ROLLED_BACK)
    patch.setattr(deployments, "is_active", lambda deployment: deployment.state not in ended)


@deployment_error("stays-failed", seed=1)
def failure_that_lets_the_rollout_continue(patch):
    patch.setattr(halting.Halt, "apply", lambda self: True)


@deployment_error("stays-failed", seed=1)
def recovery_that_rewrites_the_history(patch):
    use_working_releases(patch, timeout=5)
    patch.setattr(stack_history, "add_recovery", lambda history, note: None)


@deployment_error("safe-rollback", seed=13)
def rejection_that_is_not_recorded(patch):
    patch.setattr(outcomes, "mark_attempt", lambda tx, stack, failed: None)


@deployment_error("rotated", seed=21)
def rollback_that_silently_restores_a_secret(patch):
    patch.setattr(secret_rotation, "keep", lambda tx, revision, current: revision)
    patch.setattr(secret_rotation, "describe", lambda *_: [])


@caught_by("hotfix", "deployments", "partition", seed=0, nodes=2, services=1)
def deployment_that_waits_for_an_unrelated_host(patch):
    async def cut_off_archive(faults):
        for process in faults.processes():
            if process.task.service_annotations.name == "shop_archive":
                faults.hosts[process.task.node_id].link.cut(up=True, down=True)

    use_working_releases(patch, timeout=15)
    patch.setitem(KINDS, "partition", cut_off_archive)
    patch.setattr(excuses, "is_bystander", lambda deployment, member: False)


@deployment_error("converged", seed=2)
def deployment_that_never_ends(patch):
    patch.setattr(tracking.Tracker, "decide", lambda *_: None)


@caught_by("migrated", "deployments", "tasks", seed=63, seconds=25, services=1)
def working_release_that_waits_for_a_later_migration(patch):
    patch.setattr(migrations, "working_revision", lambda *_: None)


@caught_by("job-overlap", "job-partition", seed=0, seconds=20, services=1)
def run_that_overlaps_one_on_a_lost_node(patch):
    use_frequent_jobs(patch)
    patch.setattr(Workload, "choose_behaviour", lambda *_: Behaviour(runs_for=40.0))
    patch.setattr(exclusive, "is_exclusive", lambda *_: False)


@caught_by("once", "job-partition", seed=2, seconds=20, services=1)
def run_that_is_retried_after_an_unknown_outcome(patch):
    use_frequent_jobs(patch)
    patch.setattr(task_restarts, "is_cut_short", lambda _: False)


@caught_by("data", "data", seed=4, services=1)
def new_service_that_ignores_its_old_data(patch):
    patch.setattr(data_homes, "locate", lambda tx, replica, pinned_to: (pinned_to, ""))
    patch.setattr(ClusterModel, "pinned_node", lambda *_: "")  # `pinned` would detect it first


@caught_by("data", "data", seed=0, services=1)
def copy_of_a_running_replica(patch):
    patch.setattr(move_steps, "stop", lambda *_: None)
    patch.setattr(move_steps, "has_stopped", lambda *_: True)
    patch.setattr(data_calls.DataHandler, "_require_unused", lambda *_: None)


@caught_by("data", "data", "tasks", "alike", seed=49, services=1)
def return_to_the_source_after_a_start_on_the_target(patch):
    patch.setattr(move_steps, "_may_have_run", lambda *_: False)


@caught_by("data", "data", seed=4, services=1)
def wiped_directory_that_is_created_again(patch):
    patch.setattr(Directory, "_find_loss", lambda *_: "")


@caught_by("data", "data", seed=15, services=1)
def restored_cluster_that_trusts_its_backup(patch):
    patch.setattr(takeover, "_distrust_data", lambda *_: None)


@caught_by("data-kept", "data", seed=0, services=1)
def move_that_deletes_its_source(patch):
    patch.setattr(Directory, "mark_stale", lambda self, *_: self.remove())


@caught_by("converged", "data", seed=76, seconds=20, services=1)
def replica_that_does_not_return_after_a_rejoin(patch):
    patch.setattr(inventory, "_succeeds_home", lambda *_: False)


@caught_by("old-release", "migration", seed=0, seconds=20, services=1)
def working_release_that_is_guessed_from_the_history(patch):
    patch.setattr(migrations, "_known_number", lambda *_: 1)


@caught_by("state", "tasks", seed=0)
def state_that_is_not_computed_again(patch):
    patch.setattr(cache, "_has_changed", lambda old, new: old.service is not new.service)


@caught_by("alerts", "drain", seed=4)
def waiting_replica_that_sends_no_alert(patch):
    patch.setattr(alert_outages, "_delays", lambda summary: ())


def test_every_invariant_has_a_deliberate_error():
    assert set(DESCRIPTIONS) == {bug.invariant for bug in BUGS}


RELEASED = [
    unhealthy_task_that_keeps_its_traffic,
    option_update_that_erases_a_failure,
    hung_path_in_the_shared_thread_pool,
]


@pytest.mark.parametrize("bug", RELEASED, ids=lambda bug: bug.inject.__name__)
def test_released_fault_is_detected(monkeypatch, bug):
    assert_detected(monkeypatch, bug)


@pytest.mark.parametrize(
    "bug", [bug for bug in BUGS if bug not in RELEASED], ids=lambda bug: bug.inject.__name__
)
def test_error_is_detected(monkeypatch, bug):
    assert_detected(monkeypatch, bug)


def assert_detected(monkeypatch, bug):
    bug.inject(monkeypatch)
    for seed in range(bug.seed, bug.seed + MAX_SEEDS):
        violation = Scenario(seed, bug.plan).run().violation
        if violation is not None and violation.invariant == bug.invariant:
            print(f"seed {seed} violates {violation}")  # noqa: T201
            return
    pytest.fail(f"no seed violates {bug.invariant}")
