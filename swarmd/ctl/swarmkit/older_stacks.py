"""Deploy and roll back stacks from the client, for managers older than release 0.4.0."""

import asyncio
import time
from collections.abc import Collection, Mapping
from typing import Final, NamedTuple

import click

from swarmd import api
from swarmd.api import labels, services, tasks
from swarmd.api.lifecycle import manual_changes
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.api.protos.deployments_pb2 import StartDeploymentRequest
from swarmd.api.releases import canaries
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.objects import Reporter, remove, wrap_rpc_error
from swarmd.ctl.client.releases import call_releases
from swarmd.ctl.client.resolve import list_stack_objects, list_tasks
from swarmd.ctl.client.updating import update_service
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.table import printable, printable_text
from swarmd.ctl.rollout.options import Options
from swarmd.ctl.swarmkit.converge import converge
from swarmd.errors import ExitStatus, FailedPreconditionError, SwarmError

_START_SECONDS: Final = 15.0  # an update that takes longer to start waits for something else
_POLL_SECONDS: Final = 0.25


class _Checkpoint(NamedTuple):
    """A state of a stack to return to."""

    revision: int
    """0 selects the revision before the last deployment."""
    replicas: Mapping[str, int]


async def deploy(control: Control, request: StartDeploymentRequest, options: Options) -> int:
    """Perform a prepared deployment, and return the command's exit status."""
    name = request.subject
    if not request.rollback_on_failure:
        return await _deploy_and_wait(control, request, options)
    if options.detach:
        raise click.UsageError("--rollback-on-failure must wait for the services: omit --detach")
    checkpoint = await _take_checkpoint(control, name)
    try:
        status = await _deploy_and_wait(control, request, options)
    except SwarmError as error:
        click.echo(f"Error: {printable_text(str(error))}", err=True)
        status = 1
    if status in (0, ExitStatus.INTERRUPTED):
        return status
    if checkpoint is None:
        click.echo(f"{name} is a new stack, so there is no revision to roll back to", err=True)
        return status
    failed = await _restore(control, name, checkpoint, options)
    outcome = (
        "its rollback to revision {} did not complete" if failed else "it is back at revision {}"
    )
    click.echo(
        f"The deployment of {name} failed, and {outcome.format(checkpoint.revision)}", err=True
    )
    return failed or status


async def roll_back(control: Control, name: str, revision: int, options: Options) -> int:
    """Restore a revision, and return the command's exit status."""
    return await _restore(control, name, _Checkpoint(revision, {}), options)


async def _deploy_and_wait(
    control: Control, request: StartDeploymentRequest, options: Options
) -> int:
    """Update the services one by one, and wait for them.

    A service whose update waits for a dependency still runs its old tasks, so it appears to have
    converged. It is therefore checked again once the others have.
    """
    control.deploys_stack = True
    existing = await list_stack_objects(control, "service", request.subject)
    specs = {spec.annotations.name: spec for spec in request.specs}
    service_ids = [service.id for service in existing.values()]
    stack_tasks = await list_tasks(control, service_ids=service_ids) if existing else []
    specs, notes = manual_changes.merge(specs, existing, stack_tasks)
    for note in notes:
        warn(printable(note))
    for name in sorted(existing.keys() - specs.keys()) if request.prune else ():
        await remove(control, "service", existing[name], options.report)
    pending: Collection[str] = [
        await _deploy_service(control, existing.get(name), spec, options.report)
        for name, spec in specs.items()
    ]
    updated = {
        item.id for name, item in existing.items() if specs.get(name, item.spec) != item.spec
    }
    unchanged, started, remaining = (
        set(pending) - updated,
        time.monotonic(),
        options.timeout_seconds,
    )
    while pending and not options.detach:
        status = await converge(
            control,
            pending,
            remaining,
            quiet=options.quiet,
            unchanged=unchanged,
            stop_on_failure=True,
        )
        if status:
            return status
        pending = await _find_late_updates(control, request.subject, updated)
        if options.timeout_seconds is not None:
            remaining = max(1, round(options.timeout_seconds - (time.monotonic() - started)))
    return 0


async def _deploy_service(
    control: Control, current: api.Service | None, spec: api.ServiceSpec, report: Reporter
) -> str:
    """Create or update the service as needed, and return its ID."""
    name = spec.annotations.name
    if current is None:
        report(f"Creating service {name}")
        with wrap_rpc_error("create", "service", name):
            response = await control.api.CreateService(api.CreateServiceRequest(spec=spec))
        return str(response.service.id)
    if current.spec == spec:
        report(f"Unchanged service {name} (id: {current.id})")
        if canaries.is_active(current):
            report(f"Only its canary has this spec: run `swarmctl service promote {name}`")
        return current.id
    report(f"Updating service {name} (id: {current.id})")
    with wrap_rpc_error("update", "service", name):
        await update_service(control, current, api.UpdateServiceRequest(spec=spec))
    return current.id


async def _find_late_updates(control: Control, stack: str, updated_ids: set[str]) -> list[str]:
    """Return the IDs of the dependent services whose updates are running or have failed."""
    deadline = time.monotonic() + _START_SECONDS
    while updated_ids:
        dependents = [
            canaries.as_update(service)
            for service in (await list_stack_objects(control, "service", stack)).values()
            if service.id in updated_ids
            and labels.DEPENDS_ON in service.spec.annotations.labels
            and not services.is_job(service)
        ]
        unfinished = [
            service
            for service in dependents
            if service.update_status.state != api.UpdateStatus.UpdateState.COMPLETED
        ]
        if late := [service.id for service in unfinished if service.HasField("update_status")]:
            return late
        if time.monotonic() > deadline or not await _has_outdated_tasks(control, unfinished):
            break
        await asyncio.sleep(_POLL_SECONDS)
    return []


async def _has_outdated_tasks(control: Control, candidates: list[api.Service]) -> bool:
    service_ids = [service.id for service in candidates]
    if not service_ids:
        return False
    all_tasks = await list_tasks(control, service_ids=service_ids)
    filters = api.ListTasksRequest.Filters(service_ids=service_ids, up_to_date=True)
    response = await control.api.ListTasks(api.ListTasksRequest(filters=filters))
    current_ids = {task.id for task in response.tasks}
    return any(tasks.is_wanted(task) and task.id not in current_ids for task in all_tasks)


async def _take_checkpoint(control: Control, name: str) -> _Checkpoint | None:
    """Return the stack's current state, or None if it has no services."""
    existing = await list_stack_objects(control, "service", name)
    if not existing:
        return None
    request = messages.ListStackRevisionsRequest(name=name)
    response = await call_releases(control, "ListStackRevisions", request)
    if response.warning:
        raise FailedPreconditionError(f"cannot roll back on failure: {response.warning}")
    replicas = {
        key: service.spec.replicated.replicas
        for key, service in existing.items()
        if services.is_replicated(service)
    }
    return _Checkpoint(response.revisions[-1].number, replicas)


async def _restore(control: Control, name: str, target: _Checkpoint, options: Options) -> int:
    """Roll back a stack, wait for it, and return the command's exit status."""
    request = messages.RestoreStackRequest(
        name=name, number=target.revision, replicas=target.replicas
    )
    response = await call_releases(control, "RestoreStack", request)
    actions = {
        "Removing": response.removed,
        "Creating": response.created,
        "Rolling back": response.updated,
    }
    lines = [
        f"{action} service {service}"
        for action, changed in actions.items()
        for service in sorted(changed.values())
    ]
    if not lines:
        message = f"{name} already matches revision {response.number}: nothing changed"
        click.echo(printable(message), err=True)
    else:
        for line in (f"Restoring revision {response.number} of stack {name}", *lines):
            options.report(line)
    if options.detach:
        return 0
    changed_ids = {*response.created, *response.updated}
    service_ids = [
        service.id
        for service in (await list_stack_objects(control, "service", name)).values()
        if service.id in changed_ids or services.rolling_back(service)
    ]
    return await converge(
        control, service_ids, options.timeout_seconds, quiet=options.quiet, is_rollback=True
    )
