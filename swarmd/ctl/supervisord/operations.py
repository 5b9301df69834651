"""The manager's operations, in terms of programs and their processes.

Each function returns when its change is stored. None takes the stack's lock or waits for a process,
so a slow stop delays nothing else.
"""

import asyncio
from collections.abc import Collection, Iterable, Mapping
from random import SystemRandom
from typing import Any, Final

from swarmd import api, ids
from swarmd.api import labels, tasks
from swarmd.api.lifecycle import dependencies, stopping
from swarmd.api.protos.deployments_pb2 import (
    Deployment,
    GetDeploymentRequest,
    StartOperationRequest,
)
from swarmd.api.releases import deployments
from swarmd.api.replicas import slots
from swarmd.api.settings import options
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_named, list_stack_objects, list_tasks
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.importers.supervisor import start_order
from swarmd.ctl.stacks import deploy
from swarmd.ctl.stacks.dry_run import describe_deployment
from swarmd.ctl.supervisord import programs
from swarmd.errors import NotFoundError

DEPLOY_SETTINGS: Final = deploy.DeploySettings(prune=False, credentials={}, resolve_image="never")
Selection = Mapping[str, Collection[int]]
"""Slots by service name."""
_BATCH: Final = 25  # these fit into one transaction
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
    """Start replicas from the beginning, even if they are between two failed starts."""
    stopped, current = await _find(control, selection)
    await _apply(control, Deployment.STOP, list(filter(tasks.is_wanted, current)))
    await _apply(control, Deployment.START, current)
    for service in stopped:
        numbers = selection[service.spec.annotations.name]
        await begin(control, Deployment.START, service_ids=[service.id], slots=numbers)
    if stopped:
        await _find(control, selection)


async def _find(control: Control, selection: Selection) -> tuple[list[api.Service], list[api.Task]]:
    """Return the stopped services, and the current task of each other replica once it has one."""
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
            stopped = [item for item in services.values() if stopping.is_stopped(item.spec)]
            return stopped, [newest[key] for key in wanted]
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
    objects = await deploy.fetch_references(control, stack)
    specs = await deploy.resolve_specs(
        control, stack, objects, existing, DEPLOY_SETTINGS, upload=False
    )
    return list(specs.values())


async def preview(control: Control, stack: Stack) -> list[api.ServiceSpec]:
    """Like `resolve`, but fail if the manager would reject the programs of a whole file."""
    await describe_deployment(control, stack, DEPLOY_SETTINGS._replace(prune=True))
    return await resolve(control, stack)


async def add(control: Control, stack: Stack, *, stopped: bool = False) -> None:
    """Create or replace some services of a stack, each at its place in the start order.

    If they are `stopped`, later deployments treat that as an operator's stop.
    """
    existing = await list_stack_objects(control, "service", stack.name)
    added = {spec.annotations.name: spec for spec in await resolve(control, stack)}
    for name, spec in in_order(
        {name: item.spec for name, item in existing.items()} | added
    ).items():
        if name in added and stopped:
            await control.api.CreateService(api.CreateServiceRequest(spec=stopping.stopped(spec)))
        elif name in added:
            replaced = [existing[name].id] if name in existing else []
            await begin(control, Deployment.START, spec=spec, service_ids=replaced)
        elif spec != (service := existing[name]).spec:
            await control.api.UpdateService(
                api.UpdateServiceRequest(
                    service_id=service.id, service_version=service.meta.version, spec=spec
                )
            )
    # Until their tasks exist, the processes would appear to be stopped.
    counts = {name: spec.replicated.replicas for name, spec in added.items()}
    await _find(control, {name: range(1, count + 1) for name, count in counts.items()})


def in_order(specs: Mapping[str, api.ServiceSpec]) -> dict[str, api.ServiceSpec]:
    """Return the specs with the dependencies that their priorities imply, dependencies first."""
    order = start_order(
        {
            name: (identity.group_priority, identity.priority)
            for name, spec in specs.items()
            if (identity := programs.identify(spec))
            and options.of_service(spec).run_at_boot
            and stopping.started(spec).replicated.replicas
        }
    )
    others = {name: spec for name, spec in specs.items() if name not in order}
    return others | {name: with_dependencies(specs[name], order[name]) for name in order}


async def remove(control: Control, services: Iterable[api.Service]) -> None:
    for service in services:
        await control.api.RemoveService(api.RemoveServiceRequest(service_id=service.id))


def with_dependencies(spec: api.ServiceSpec, names: Collection[str]) -> api.ServiceSpec:
    """Return a copy of the spec that starts after exactly these services."""
    result = api.ServiceSpec()
    result.CopyFrom(spec)
    result.annotations.labels.pop(labels.DEPENDS_ON, None)
    if names:
        conditions = dict.fromkeys(names, dependencies.Condition.STARTED)
        result.annotations.labels[labels.DEPENDS_ON] = dependencies.to_label(conditions)
    return result
