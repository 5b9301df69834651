"""Evaluate the progress of one service of a deployment."""

import copy
import dataclasses
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api import nodes, services, tasks, times
from swarmd.api.conditions import TaskCondition
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.rules import defaults
from swarmd.rules.display.runs import describe
from swarmd.rules.jobs import runs
from swarmd.rules.jobs.outcomes import belongs_to_run
from swarmd.rules.lifecycle import breakers, dependencies, moves, stopping, task_restarts
from swarmd.rules.program_names import name_of
from swarmd.rules.releases import canaries, reports, verdicts
from swarmd.rules.releases.payload_versions import superseded_warnings
from swarmd.rules.releases.verdicts import Progress, Verdict
from swarmd.rules.replicas import failures
from swarmd.rules.replicas._proof import has_worked
from swarmd.rules.replicas.slots import Facts
from swarmd.rules.replicas.state import WORKING, State
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.scheduling import node_problems
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.store import ReadTx, by
from workers.manager.common import slots
from workers.manager.common.facts import facts_of
from workers.manager.common.history import builds, migrations
from workers.manager.common.placement import dirty, fit, outages
from workers.manager.deployments import build_tasks, changes, replicas, steps, stopped_stacks
from workers.manager.orchestrators import manual_starts, start_order

_MAX_HOSTS: Final = 5
_OBSTACLES: Final = (ProblemKind.PROCESSES, ProblemKind.STUCK)  # to a stop


@dataclass(frozen=True, slots=True)
class Status:
    """The progress of one service."""

    service: api.Service
    progress: Progress
    warning: str = ""
    headline: str = ""
    """Names a failure, in place of the status of the service's update."""

    @property
    def has_error(self) -> bool:
        """Whether a task reports an error that can hold up the service."""
        return not all(map(TaskCondition.LOOPBACK_ONLY.is_text, self.progress.reasons))

    @property
    def has_failed_task(self) -> bool:
        """Whether a node has tried to run the service, without success."""
        task = self.progress.failed_task
        awaits_restart = not self.progress.states.keys().isdisjoint(("FAILED", "REJECTED"))
        return awaits_restart or (task is not None and tasks.is_terminal(task))


def has_converged(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Return whether the service has run with its current spec for the monitor period."""
    if stopping.is_stopped(service.spec):
        return False
    status = _evaluate(tx, service, now, now, is_rollback=True)
    if any(
        manual_starts.stays_exited(tx, service, task)
        for task in tx.tasks.find(by.service(service.id))
    ):
        return False
    return status.progress.verdict is Verdict.CONVERGED and has_stayed_up(tx, status, now)


def has_stayed_up(tx: ReadTx, status: Status, now: float) -> bool:
    task_ids = status.progress.task_ids
    if status.progress.is_final or not task_ids:
        return True
    summary = Summary(facts_of(tx, status.service, now))
    judged = (item for item in summary.replicas if item.slot.newest.id in task_ids)
    return has_worked(judged, defaults.monitor(status.service.spec.update))


def has_crashed_since(tx: ReadTx, service: api.Service, since: float, now: float) -> bool:
    """Return whether a replica has crashed since then, and its replacement is not yet stable."""
    monitor = defaults.monitor(service.spec.update)
    return any(
        failures.has_failed(last)
        and tasks.since(last) >= since
        and not task_restarts.exited_after_start(last, monitor)
        for replica in Summary(facts_of(tx, service, now)).replicas
        if (last := replica.exits.last) is not None and replica.state is not State.STOPPED
    )


def get_status(
    tx: ReadTx, deployment: Deployment, member: Deployment.Member, now: float
) -> Status | None:
    """Return the progress of a service, or None if the deployment does not wait for it."""
    service = tx.services.get(member.service_id)
    if deployment.action == Deployment.REMOVAL and not member.pending:
        return _evaluate_removal(tx, member, is_detached=deployment.detached)
    if member.pending:
        return _evaluate_pending(tx, member, service)
    if service is None or 0 < deployment.next_step <= member.step:
        return None
    return _evaluate_applied(tx, deployment, member, service, now)


def _evaluate_applied(
    tx: ReadTx, deployment: Deployment, member: Deployment.Member, service: api.Service, now: float
) -> Status | None:
    if member.change == Deployment.REMOVE:
        return _evaluate_pruned(tx, service)
    if deployment.action in (Deployment.START, Deployment.RESTART) and not member.change:
        return None
    is_started = deployment.action == Deployment.DEPLOY and not stopping.is_stopped(service.spec)
    if (member.stopped and not is_started) or deployment.action == Deployment.STOP:
        return _evaluate_stop(tx, service, member)
    if member.HasField("replica"):
        return Status(service, replicas.evaluate(tx, member, service), headline="failed to start")
    status = _evaluate_change(tx, deployment, member, service, now)
    seems_done = member.is_migration and status.progress.verdict is Verdict.CONVERGED
    if seems_done and migrations.is_outstanding(tx, service):
        progress = dataclasses.replace(_as_waiting(status.progress), converged=0, goal="complete")
        status = dataclasses.replace(status, progress=progress)
    return status


def _evaluate_pending(
    tx: ReadTx, member: Deployment.Member, service: api.Service | None
) -> Status | None:
    """Return what delays a change: the build of its release, or a run that it would end."""
    if service and steps.awaits_run(tx, member):
        return _await_run(service)
    if own := build_tasks.find(tx, member):
        task, progress = own[0], build_tasks.evaluate(tx, own)
        spec = api.ServiceSpec(annotations=task.service_annotations, task=task.spec)
        if progress.verdict is not Verdict.CONVERGED:
            return Status(api.Service(id=task.id, spec=spec), progress, headline="the build failed")
    is_running = member.staged and service and changes.is_running_migration(tx, service)
    return _await_run(service) if service and member.change and is_running else None


def _evaluate_pruned(tx: ReadTx, service: api.Service) -> Status:
    if runs.is_scheduled(service) and runs.active(service):
        return _await_run(service)
    own = tx.tasks.find(by.service(service.id)) if stopping.is_off(service.spec) else ()
    return _evaluate_exits(tx, service, own)


def _evaluate_change(
    tx: ReadTx, deployment: Deployment, member: Deployment.Member, service: api.Service, now: float
) -> Status:
    if held := _evaluate_hold(tx, deployment, member, service):
        return held
    if member.change == Deployment.RESTART_SERVICE:
        return _evaluate_restart(tx, service, member, times.seconds(deployment.since), now)
    status = _evaluate(
        tx,
        service,
        times.seconds(deployment.since),
        now,
        is_rollback=not _is_update(deployment, member, service),
        change=member.change,
        # An unchanged service is excused as a whole, unless another one needs it.
        down=() if member.change in (Deployment.NONE, Deployment.RETRY) else member.down,
    )
    if member.change == Deployment.START_SERVICE and _is_retrying(tx, status, deployment):
        return dataclasses.replace(status, progress=_as_waiting(status.progress))
    if status.progress.verdict is Verdict.FAILED and not _is_update(deployment, member, service):
        return _after_rollback(tx, status, now)
    is_scaling = member.change in (Deployment.UPDATE, Deployment.SCALE)
    if is_scaling and status.progress.verdict is Verdict.CONVERGED:
        own = tx.tasks.find(by.service(service.id))
        surplus = [task for task in own if task.desired_state == api.TaskState.REMOVE]
        if (
            exits := _evaluate_exits(tx, service, surplus)
        ).progress.verdict is not Verdict.CONVERGED:
            return exits
    return status


def _evaluate_hold(
    tx: ReadTx, deployment: Deployment, member: Deployment.Member, service: api.Service
) -> Status | None:
    """Return the outcome for a program whose supervisord.conf stack stays stopped."""
    if deployment.action in (Deployment.START, Deployment.RESTART):
        refusal = stopped_stacks.find_refusal(tx, service, times.seconds(deployment.since))
        progress = Progress(Verdict.FAILED, 0, 1, reasons=(refusal,), is_final=True)
        return Status(service, progress, headline="failed to start") if refusal else None
    if not (hold := stopped_stacks.describe_hold(tx, service)):
        return None
    warning = f"{member.name} is not running, because {hold}" if member.change else ""
    return Status(service, Progress(Verdict.CONVERGED, 0, 0, is_final=True), warning)


def _is_retrying(tx: ReadTx, status: Status, deployment: Deployment) -> bool:
    """Return whether the last failure preceded the command, and the next attempts are under way."""
    task = status.progress.failed_task
    return (
        status.progress.verdict is Verdict.FAILED
        and task is not None
        and tasks.is_terminal(task)
        and tasks.since(task) < times.seconds(deployment.since)
        and not services.is_job(status.service)
        and not services.update_paused(status.service)
        and not manual_starts.find_down(tx, status.service)
    )


def _as_waiting(progress: Progress) -> Progress:
    return dataclasses.replace(progress, verdict=Verdict.WAITING, is_final=False)


def _after_rollback(tx: ReadTx, failed: Status, now: float) -> Status:
    """Keep waiting if a rollback has completed, and the replicas that had failed run again."""
    if failed.service.update_status.state != api.UpdateStatus.ROLLBACK_COMPLETED:
        return failed
    down = Summary(facts_of(tx, failed.service, now)).not_working
    if down and all(item.is_serving and item.state is State.FAILING for item in down):
        return dataclasses.replace(failed, progress=_as_waiting(failed.progress))
    return dataclasses.replace(failed, headline="the restored release fails")


def _is_update(deployment: Deployment, member: Deployment.Member, service: api.Service) -> bool:
    """Return whether it is a failure if the service has rolled itself back."""
    if deployment.state == Deployment.ROLLING_BACK:
        return False
    # An unchanged service may still have to complete the update of an earlier deployment.
    has_other_spec = service.spec_version.index != member.spec_version
    if deployment.action == Deployment.SERVICE_CHANGE:
        return member.change == Deployment.UPDATE or has_other_spec
    is_changed = member.change in (Deployment.UPDATE, Deployment.RETRY)
    return is_changed or (deployment.action == Deployment.DEPLOY and has_other_spec)


def cannot_progress(tx: ReadTx, status: Status, ignored: Collection[str], now: float) -> bool:
    """Return whether a service reports an error, or waits for a dependency that cannot finish."""
    if status.has_error:
        return True
    names = [name for name in dependencies.read(status.service.spec) if name not in ignored]
    unmet = start_order.unmet_dependencies(tx, status.service) if names else {}
    for name in names:
        for other in tx.services.find(by.name(name)):
            if name in unmet or services.update_in_progress(other):
                state = _evaluate(tx, other, now, now, is_rollback=True)
                has_ended = (
                    stopping.is_stopped(other.spec)
                    or (name in unmet and runs.is_idle(other))
                    or state.progress.verdict is Verdict.FAILED
                )
                if has_ended or cannot_progress(tx, state, [*ignored, name], now):
                    return True
    return False


def _evaluate(
    tx: ReadTx,
    stored: api.Service,
    since: float,
    now: float,
    *,
    is_rollback: bool,
    change: Deployment.Change.ValueType = Deployment.NONE,
    down: Collection[str] = (),
) -> Status:
    facts = facts_of(tx, stored, now)
    service, current = canaries.as_update(stored), list(facts.tasks)
    warning, ignores_pause = "", change in (Deployment.START_SERVICE, Deployment.SCALE)
    if is_rollback and services.update_paused(service) and Summary(facts).state in WORKING:
        service = copy.deepcopy(service)  # it has recovered from the failure of an earlier command
        service.update_status.state = api.UpdateStatus.UNKNOWN
    if ignores_pause and services.update_paused(service):
        keys = [int(key) if services.is_replicated(service) else key for key in down]
        view, current = verdicts.without_slots(service, current, keys)
        service, warning = view, reports.describe_pause(service, view)
    elif down and not services.is_job(service):
        service, current, warning = _without_down(service, facts, down)
    if exited := {
        task.id
        for task in current
        if manual_starts.stays_exited(tx, stored, task) and tasks.since(task) < since
    }:
        current = [_as_completed(task) if task.id in exited else task for task in current]
        name = service.spec.annotations.name
        warning = f"{name} has exited and is not restarted: `swarmd start {name}` starts it"
    absent = outages.absent_slots(tx, service)
    absent = {slot: node for slot, node in absent.items() if str(slot) not in down}
    # A new release has to run somewhere to count as working. A restored one has done so before.
    is_restored = services.rolling_back(service) or services.rollback_ended(service)
    if absent and (is_restored or len(absent) < service.spec.replicated.replicas):
        service = copy.deepcopy(service)
        service.spec.replicated.replicas -= min(len(absent), service.spec.replicated.replicas)
        current = [task for task in current if task.slot not in absent]
        warning = "; ".join(
            f"{service.spec.annotations.name}.{slot} runs this release when"
            f" {hostname_of(tx, node.id)} is available again"
            for slot, node in sorted(absent.items())[:_MAX_HOSTS]
        )
    breaker = tx.breakers.get(service.id)
    members = tx.nodes.find() if services.is_per_node(service) else []
    progress = verdicts.evaluate(
        service,
        current,
        {node.id for node in members if nodes.can_keep_tasks(node)},
        is_rollback=is_rollback,
        breaker_reasons=(
            [breakers.summary(breaker)] if breaker and breakers.suspends(breaker, service) else []
        ),
        already_running={
            task.id for task in current if tasks.is_serving(task) and tasks.since(task) <= since
        },
        facts=facts,
    )
    if progress.verdict is Verdict.FAILED and runs.is_restored(stored):
        warning = (
            f"{service.spec.annotations.name} failed when the rollback ran it again, which does"
            " not block the restored release"
        )
        progress = dataclasses.replace(progress, verdict=Verdict.CONVERGED, reasons=())
    elif ignores_pause and (working := start_order.working_version(tx, stored)) is not None:
        unmet = dependencies.describe_unmet(start_order.unmet_dependencies(tx, stored))
        warning = f"{service.spec.annotations.name} runs its previous release: the new one {unmet}"
        warning = "; ".join((warning, *superseded_warnings(working, tx.secrets.find())))
    elif change != Deployment.SCALE and _awaits_update(tx, stored, current):
        progress = _as_waiting(progress)
    elif services.is_per_node(service) and not (progress.desired or progress.is_final or down):
        warning = f"{service.spec.annotations.name} is not running yet: no server can run it"
    warning = warning or reports.describe_unreachable_port(service, progress)
    new = [task for task in current if tasks.created(task) >= since]
    return Status(
        service, progress, warning or builds.describe_choice(service, new, is_restored=is_restored)
    )


def _without_down(
    service: api.Service, facts: Facts, down: Collection[str]
) -> tuple[api.Service, list[api.Task], str]:
    """Return a service and its tasks without some replicas, and a warning if one is still down."""
    keys, view = set(down), copy.deepcopy(service)
    ignored = [item for item in Summary(facts).replicas if str(item.slot.key) in keys]
    if services.is_replicated(service):
        view.spec.replicated.replicas -= min(len(ignored), service.spec.replicated.replicas)
    warnings = [
        f"{item.name} is unchanged and was not waited for: {item.reason or item.state}"
        for item in ignored
        if item.state not in WORKING
    ]
    others = [task for task in facts.tasks if str(moves.slot_of(task)) not in keys]
    return view, others, "; ".join(warnings[:_MAX_HOSTS])


def _as_completed(task: api.Task) -> api.Task:
    result = api.Task()
    result.CopyFrom(task)
    result.status.state, result.status.err = api.TaskState.COMPLETE, ""
    return result


def _awaits_update(tx: ReadTx, service: api.Service, current: Iterable[api.Task]) -> bool:
    """Return whether the service only seems to have converged, because its update has not begun."""
    if services.is_job(service) or service.HasField("update_status"):
        return False
    for task in current:
        node = tx.nodes.get(task.node_id)
        is_exempt = services.is_global(service) and not fit.accepts_updates(service.spec.task, node)
        if tasks.is_wanted(task) and not is_exempt and dirty.is_dirty(service, task, node):
            return True
    return False


def _evaluate_restart(
    tx: ReadTx, service: api.Service, member: Deployment.Member, since: float, now: float
) -> Status:
    if runs.is_scheduled(service):
        return Status(service, _evaluate_run(tx, service, member.run), headline="the run failed")
    status = _evaluate(tx, service, since, now, is_rollback=False)
    progress = status.progress
    if progress.desired and verdicts.awaits_restart(service, tx.tasks.find(by.service(service.id))):
        progress = _as_waiting(progress)
    return dataclasses.replace(status, progress=progress, headline="failed to restart")


def _await_run(service: api.Service) -> Status:
    reason = f"its previous run is still active; `swarmd stop {name_of(service)}` ends it"
    return Status(service, Progress(Verdict.WAITING, 0, 1, reasons=(reason,), goal="complete"))


def _evaluate_run(tx: ReadTx, service: api.Service, awaited: int) -> Progress:
    entries = [run for run in runs.read(service).entries if run.outcome not in runs.NOT_RUN]
    run = next((item for item in reversed(entries) if awaited in (0, item.number)), None)
    if run is None:
        reason = f"run {awaited} is no longer recorded"
        return Progress(Verdict.FAILED, 0, 1, reasons=(reason,), is_final=True)
    if run.outcome == run.ACTIVE:
        return Progress(Verdict.WAITING, 0, 1, goal="complete")
    if run.outcome == run.SUCCEEDED:
        return Progress(Verdict.CONVERGED, 1, 1, is_final=True)
    own = tx.tasks.find(by.service(service.id))
    failed = [task for task in filter(failures.has_failed, own) if belongs_to_run(task, run.number)]
    task, reason = max(failed, key=tasks.since, default=None), f"run {run.number} {describe(run)}"
    return Progress(Verdict.FAILED, 0, 1, reasons=(reason,), is_final=True, failed_task=task)


def _evaluate_stop(tx: ReadTx, service: api.Service, member: Deployment.Member) -> Status:
    current, warning = tx.tasks.find(by.service(service.id)), ""
    if member.HasField("replica"):
        current = slots.of(tx, service, member.replica)
    elif member.stopped and not stopping.is_stopped(service.spec):
        warning = f"another client has started {member.name} again"
    if not stopping.is_stopped(service.spec):
        current = [task for task in current if not tasks.is_wanted_job(task)]
    return _evaluate_exits(tx, service, current, warning)


def _evaluate_removal(tx: ReadTx, member: Deployment.Member, *, is_detached: bool) -> Status:
    current = tx.tasks.find(by.service(member.service_id))
    annotations = current[0].service_annotations if current else api.Annotations(name=member.name)
    service = api.Service(id=member.service_id, spec=api.ServiceSpec(annotations=annotations))
    # Until the orchestrators have reacted, a task can still start, and its networks are in use.
    if count := sum(task.desired_state < api.TaskState.REMOVE for task in current):
        return Status(service, Progress(Verdict.WAITING, 0, count, goal="stopped"))
    return _evaluate_exits(tx, service, [] if is_detached else current)


def _evaluate_exits(
    tx: ReadTx, service: api.Service, current: Iterable[api.Task], warning: str = ""
) -> Status:
    """Wait until none of the tasks runs on a node that can be reached."""
    remaining = [task for task in current if task.status.state <= api.TaskState.RUNNING]
    node_ids = {task.node_id for task in remaining if tasks.is_assigned(task)}
    if count := sum(start_order.may_be_running(tx, task) for task in remaining):
        problems = map(node_problems.of, filter(None, map(tx.nodes.get, sorted(node_ids))))
        reasons = tuple(text for of in problems for kind, text in of.items() if kind in _OBSTACLES)
        return Status(service, Progress(Verdict.WAITING, 0, count, reasons=reasons, goal="stopped"))
    if hosts := sorted({hostname_of(tx, node_id) for node_id in node_ids}):
        name = service.spec.annotations.name
        warning = f"{', '.join(hosts)} cannot be reached; {name} may still be running there"
    if any(nodes.leads_without_agent(tx.nodes.get(node_id)) for node_id in node_ids):
        reason = "it keeps running until swarmd supervises it again"
        return Status(service, Progress(Verdict.FAILED, 0, 1, reasons=(reason,), is_final=True))
    return Status(service, Progress(Verdict.CONVERGED, 0, 0, is_final=True), warning)


def hostname_of(tx: ReadTx, node_id: str) -> str:
    node = tx.nodes.get(node_id)
    return (node.description.hostname if node is not None else "") or node_id
