"""The manager's operations, in terms of programs and their processes.

Each function returns when its change is stored. None takes the stack's lock or waits for a process,
so a slow stop delays nothing else.
"""

import asyncio
import contextlib
from collections.abc import Collection, Iterable, Mapping
from random import SystemRandom
from typing import Any, Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.deployments_pb2 import (
    Deployment,
    GetDeploymentRequest,
    StartOperationRequest,
)
from swarmd.api.protos.revisions_pb2 import ListStackRevisionsRequest, RevisionNote
from swarmd.common import ids
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.objects import wrap_rpc_error
from swarmd.ctl.client.resolve import list_named, list_stack_objects, list_tasks
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.stacks import deploy
from swarmd.ctl.stacks.dry_run import describe_deployment
from swarmd.errors import NotFoundError
from swarmd.rules import labels
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import deployments, revisions
from swarmd.rules.replicas import failures, slots

DEPLOY_SETTINGS: Final = deploy.DeploySettings(prune=False, credentials={}, resolve_image="never")
Selection = Mapping[str, Collection[int]]
"""Slots by service name."""
_BATCH: Final = 25  # these fit into one transaction
_ROLLBACKS: Final = (
    RevisionNote.ROLLBACK,
    RevisionNote.AUTOMATIC_ROLLBACK,
    RevisionNote.STACK_ROLLBACK,
)
_POLL_SECONDS: Final = 0.02


async def begin(control: Control, action: Deployment.Action.ValueType, **fields: Any) -> Deployment:
    """Start an operation. Its later steps, if any, continue on the manager."""
    request = StartOperationRequest(id=ids.new_id(SystemRandom()), action=action, **fields)
    deployment: Deployment = (await control.deployments.StartOperation(request)).deployment
    return deployment


async def stop(control: Control, selection: Selection) -> None:
    _, current = await _find(control, selection)
    await _apply(control, Deployment.STOP, current)


async def start(control: Control, selection: Selection) -> None:
    """Start replicas from the beginning, even if they are between two failed starts.

    Repeating this leaves the replicas alone that it has already started.
    """
    members, current = await _find(control, selection)
    stopped = [item for item in members if stopping.is_stopped(item.spec)]
    versions = {item.id: item.spec_version for item in members}
    await _apply(
        control, Deployment.STOP, [task for task in current if _is_in_the_way(task, versions)]
    )
    await _apply(control, Deployment.START, current)
    for service in stopped:
        numbers = selection[service.spec.annotations.name]
        await begin(control, Deployment.START, service_ids=[service.id], slots=numbers)
    if stopped:
        await _find(control, selection)


def _is_in_the_way(task: api.Task, versions: Mapping[str, api.Version]) -> bool:
    is_outdated = task.spec_version != versions[task.service_id] and not tasks.is_running(task)
    return tasks.is_wanted(task) and (
        is_outdated
        or failures.is_restart(task)
        or tasks.is_terminal(task)
        or task.desired_state == api.TaskState.READY
    )


async def _find(control: Control, selection: Selection) -> tuple[list[api.Service], list[api.Task]]:
    """Return the services, and the current task of each replica once it has one."""
    while True:
        services = await list_named(control, "service", selection)
        if missing := selection.keys() - services.keys():
            raise NotFoundError("service", min(missing))
        found = await list_tasks(control, service_ids=[item.id for item in services.values()])
        counted = sorted(filter(slots.counts, found), key=tasks.created)
        newest = {(task.service_id, task.slot): task for task in counted}
        wanted = [
            (services[name].id, number)
            for name, numbers in selection.items()
            for number in numbers
            if number <= services[name].spec.replicated.replicas
        ]
        if newest.keys() >= set(wanted):
            return list(services.values()), [newest[key] for key in wanted]
        await asyncio.sleep(_POLL_SECONDS)


async def _apply(
    control: Control, action: Deployment.Action.ValueType, targets: list[api.Task]
) -> None:
    for first in range(0, len(targets), _BATCH):
        task_ids = [task.id for task in targets[first : first + _BATCH]]
        operation = await begin(control, action, task_ids=task_ids)
        while deployments.is_active(operation) and any(item.pending for item in operation.members):
            version = operation.meta.version.index
            request = GetDeploymentRequest(id=operation.id, known_version=version)
            operation = (await control.deployments.GetDeployment(request)).deployment


async def resolve(control: Control, stack: Stack) -> list[api.ServiceSpec]:
    """Return the specs as a deployment would store them."""
    existing = await list_named(control, "service", stack.services)
    return list((await _resolve(control, stack, existing)).values())


async def _resolve(
    control: Control, stack: Stack, existing: Mapping[str, api.Service]
) -> dict[str, api.ServiceSpec]:
    objects = await deploy.fetch_references(control, stack)
    return await deploy.resolve_specs(
        control, stack, objects, existing, DEPLOY_SETTINGS, upload=False
    )


async def preview(control: Control, stack: Stack) -> list[api.ServiceSpec]:
    """Like `resolve`, but fail if the manager would reject the programs of a whole file."""
    await describe_deployment(control, stack, DEPLOY_SETTINGS._replace(prune=True))
    return await resolve(control, stack)


async def list_specs(control: Control, stack: str) -> dict[str, api.ServiceSpec]:
    members = await list_stack_objects(control, "service", stack)
    return {name: service.spec for name, service in members.items()}


async def find_rejected(
    control: Control, stack: str, changes: Mapping[str, api.ServiceSpec | None]
) -> set[str]:
    """Return the names of those changes that a rollback has undone. None stands for a removal."""
    request = ListStackRevisionsRequest(name=stack)
    history = await control.releases.ListStackRevisions(request)
    last = history.revisions[-1]
    if last.note.cause in _ROLLBACKS and not history.rejected:  # Stored data from before 0.8.0.
        return set(changes).intersection(last.changes)
    return {
        name
        for name, spec in changes.items()
        if history.rejected.get(name) == (revisions.digest(spec) if spec else b"")
    }


async def add(control: Control, stack: Stack, *, stopped: bool = False) -> None:
    """Create or replace some services of a stack.

    If they are `stopped`, later deployments treat that as an operator's stop.
    """
    existing = await list_named(control, "service", stack.services)
    added = await _resolve(control, stack, existing)
    for name, spec in added.items():
        if stopped:
            await remove(control, [existing[name]] if name in existing else [])
            await control.api.CreateService(api.CreateServiceRequest(spec=stopping.stopped(spec)))
        else:
            replaced = [existing[name].id] if name in existing else []
            await begin(control, Deployment.START, spec=spec, service_ids=replaced)
    # Until their tasks exist, the processes would appear to be stopped.
    counts = {name: spec.replicated.replicas for name, spec in added.items()}
    await _find(control, {name: range(1, count + 1) for name, count in counts.items()})


async def remove(control: Control, services: Iterable[api.Service]) -> None:
    for service in services:
        with (
            contextlib.suppress(NotFoundError),
            wrap_rpc_error("remove", "service", service.spec.annotations.name),
        ):
            await control.api.RemoveService(api.RemoveServiceRequest(service_id=service.id))


async def drop_dependencies(control: Control, stack: str) -> None:
    """Remove the stored dependencies by which 0.6.0 kept the order."""
    for service in (await list_stack_objects(control, "service", stack)).values():
        if (spec := without_dependencies(service.spec)) != service.spec:
            await control.api.UpdateService(
                api.UpdateServiceRequest(
                    service_id=service.id, service_version=service.meta.version, spec=spec
                )
            )


def without_dependencies(spec: api.ServiceSpec) -> api.ServiceSpec:
    result = api.ServiceSpec()
    result.CopyFrom(spec)
    result.annotations.labels.pop(labels.DEPENDS_ON, None)
    return result
