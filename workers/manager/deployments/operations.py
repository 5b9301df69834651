"""Plan the deployments that stop, start or restart stacks, services and replicas."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmd import api
from swarmd.api import services
from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.errors import (
    AlreadyExistsError,
    FailedPreconditionError,
    InvalidArgumentError,
    NotFoundError,
)
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, held_releases, manual_changes, stopping
from swarmd.rules.program_names import name_of
from swarmd.store import ReadTx, by
from workers.manager.common.history import stack_history
from workers.manager.control import service_writes
from workers.manager.deployments import changes, job_notices, replicas
from workers.manager.orchestrators import manual_starts

_CHANGES: Final = {
    Deployment.STOP: Deployment.STOP_SERVICE,
    Deployment.START: Deployment.START_SERVICE,
    Deployment.RESTART: Deployment.RESTART_SERVICE,
}
_MAX_NAMES: Final = 5


def plan(tx: ReadTx, request: StartOperationRequest, deployment: Deployment) -> None:
    """Set the subject and members of a new deployment. Raise SwarmError if a target is invalid."""
    if request.HasField("spec") and request.service_ids:
        _plan_replacement(tx, request.service_ids[0], request.spec, deployment)
        return
    if request.HasField("spec"):
        _plan_creation(tx, request.spec, deployment)
        return
    named = [service_writes.get_service(tx, key) for key in dict.fromkeys(request.service_ids)]
    stacks = list(dict.fromkeys(request.stacks))
    of_stacks = [item for stack in stacks for item in _of_stack(tx, stack, deployment)]
    of_all = _of_all(tx, request.all_service_ids, deployment)
    whole = {name_of(service): service for service in (*of_all, *of_stacks, *named)}
    for step, service in _in_order(whole, request.action):
        is_named = service.id in request.service_ids
        for member in _members(tx, service, deployment, is_named=is_named):
            member.step, member.all_at_once, member.is_named = step, request.all_at_once, is_named
            if request.action == Deployment.START and services.is_replicated(service):
                count = stopping.started(service.spec).replicated.replicas
                if not all(0 < slot <= count for slot in request.slots):
                    raise FailedPreconditionError(f"{member.name} has only replicas 1 to {count}")
                member.slots[:] = sorted(set(request.slots))
            deployment.members.append(member)
    parts = {}
    for task_id in request.task_ids:
        if (task := tx.tasks.get(task_id)) is None:
            raise NotFoundError("task", task_id)
        service = service_writes.get_service(tx, task.service_id)
        if name_of(service) not in whole:
            member = _new_member(tx, service, _CHANGES[request.action], task)
            member.step = max((item.step for item in deployment.members), default=0)
            parts[member.name] = member
    deployment.members.extend(parts.values())
    involved = (service_writes.get_service(tx, item.service_id) for item in deployment.members)
    names = ["all"] if of_all else [*stacks, *map(name_of, named), *parts]
    describe(deployment, names, involved)


def whole_stacks(tx: ReadTx, request: StartOperationRequest) -> set[str]:
    """Return the stacks that the request names, also as a part of `all`."""
    of_all = filter(None, map(tx.services.get, request.all_service_ids))
    return {*request.stacks, *filter(None, (stack_history.stack_of(item.spec) for item in of_all))}


def describe(deployment: Deployment, names: Sequence[str], involved: Iterable[api.Service]) -> None:
    """Set the subject of an operation, and the stacks whose roles apply to it."""
    deployment.subject = " ".join(names) if len(names) <= _MAX_NAMES else f"{len(names)} programs"
    deployment.scope[:] = sorted({stack_history.stack_of(item.spec) for item in involved})


def _plan_creation(tx: ReadTx, spec: api.ServiceSpec, deployment: Deployment) -> None:
    name = deployment.subject = spec.annotations.name
    if name and (tx.services.find(by.name(name)) or stack_history.list_services(tx, name)):
        raise AlreadyExistsError(
            f"{name} already exists: choose another name, or remove it with `swarmd rm {name}`"
        )
    deployment.scope.append(stack_history.stack_of(spec))
    declared = manual_changes.scale_of(spec) if stack_history.stack_of(spec) else None
    deployment.members.add(name=name, change=Deployment.CREATE, pending=True, declared=declared)


def _plan_replacement(
    tx: ReadTx, service_id: str, spec: api.ServiceSpec, deployment: Deployment
) -> None:
    """Give a service the spec that its file now declares, and start its replicas with that."""
    service = service_writes.get_service(tx, service_id)
    if spec.annotations.name != name_of(service) or not spec.HasField("replicated"):
        raise InvalidArgumentError(f"the spec must be a replicated one for {name_of(service)}")
    deployment.subject = name_of(service)
    deployment.scope.append(stack_history.stack_of(spec))
    member = _new_member(tx, service, Deployment.START_SERVICE)
    member.declared.CopyFrom(manual_changes.scale_of(spec))
    member.slots[:] = range(1, min(spec.replicated.replicas, services.MAX_TASKS) + 1)
    deployment.members.append(member)


def _of_stack(tx: ReadTx, stack: str, deployment: Deployment) -> list[api.Service]:
    if not (stack and (members := stack_history.list_services(tx, stack))):
        raise NotFoundError("stack", stack)
    return _of_group(tx, members, stack, deployment)


def _of_all(tx: ReadTx, service_ids: Sequence[str], deployment: Deployment) -> list[api.Service]:
    if not service_ids:
        return []
    members = [service_writes.get_service(tx, key) for key in dict.fromkeys(service_ids)]
    return _of_group(tx, members, "the cluster", deployment, starts_programs=True)


def _of_group(
    tx: ReadTx,
    members: list[api.Service],
    subject: str,
    deployment: Deployment,
    *,
    starts_programs: bool = False,
) -> list[api.Service]:
    """Return the services to change. A restart starts a group only if all of it is stopped.

    With `starts_programs`, as in `supervisorctl restart all`, only jobs can stay stopped.
    """
    if deployment.action != Deployment.RESTART:
        return members
    programs = [
        item
        for item in members
        if not (services.is_job(item) or manual_starts.is_finished_script(tx, item))
    ]
    running = [item for item in programs if not stopping.is_stopped(item.spec)]
    stopped = [item for item in members if stopping.is_stopped(item.spec)]
    if not (running or stopped):
        raise FailedPreconditionError(f"{subject} has only jobs: name the job to run again")
    if not running:
        return stopped
    selected = programs if starts_programs else running
    if skipped := {*map(name_of, stopped)} - {*map(name_of, selected)}:
        deployment.warnings.append(f"still stopped: {', '.join(sorted(skipped))}")
    return selected


def _in_order(
    by_name: dict[str, api.Service], action: Deployment.Action.ValueType
) -> Iterator[tuple[int, api.Service]]:
    """Yield each service with its step. The orchestrators keep the order of a rolling restart."""
    steps = list(dependencies.dependents_first(by_name))
    is_rolling = action == Deployment.RESTART and not any(
        stopping.is_stopped(item.spec) for item in by_name.values()
    )
    for number, step in enumerate(steps if action == Deployment.STOP else reversed(steps)):
        yield from ((0 if is_rolling else number, service) for service in step)


def _members(
    tx: ReadTx, service: api.Service, deployment: Deployment, *, is_named: bool
) -> list[Deployment.Member]:
    change = _CHANGES[deployment.action]
    if is_named and deployment.action != Deployment.STOP:
        runs.check_enabled(stopping.started(service.spec))
    elif deployment.action != Deployment.STOP and (hold := job_notices.find_hold(tx, service)):
        deployment.warnings.append(hold)
        member = _new_member(tx, service, Deployment.NONE)
        member.remark = "starts only by name"
        return [member]
    if deployment.action != Deployment.RESTART:
        return [_new_member(tx, service, change)]
    if stopping.is_stopped(service.spec) and not (is_named and runs.is_scheduled(service)):
        return [_new_member(tx, service, Deployment.START_SERVICE)]
    jobs = (
        job for name in dependencies.awaited([service]) for job in tx.services.find(by.name(name))
    )
    held = held_releases.tasks_to_replace(
        service,
        tx.tasks.find(by.service(service.id)),
        [(job, tx.tasks.find(by.service(job.id))) for job in jobs],
    )
    if held is None:
        return [_new_member(tx, service, change)]
    deployment.warnings.extend(held_releases.warnings(service, held))
    members = [_new_member(tx, service, change, task) for task in held]
    return members or [_new_member(tx, service, Deployment.NONE)]


def _new_member(
    tx: ReadTx,
    service: api.Service,
    change: Deployment.Change.ValueType,
    task: api.Task | None = None,
) -> Deployment.Member:
    member = Deployment.Member(change=change, pending=bool(change))
    changes.observe(tx, member, service)
    member.run = services.job_iteration(service)
    if task is not None:
        replicas.select(tx, member, service, task)
    return member
