"""Decide which of an operator's stops and starts outlast a deployment.

Each service stores the scale that its stack file last declared. A stop or start is kept for as long
as the file declares the same.
"""

from collections.abc import Iterable, Mapping
from typing import NamedTuple

from swarmd import api
from swarmd.api import services, tasks
from swarmd.rules import labels
from swarmd.rules.display.words import counted
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.releases import revisions


class Merged(NamedTuple):
    """The specs to deploy by name, and a line for each manual change that is kept or undone."""

    specs: dict[str, api.ServiceSpec]
    notes: list[str]


def scale_of(spec: api.ServiceSpec) -> api.Service.Scale:
    replicas = stopping.started(spec).replicated.replicas
    return api.Service.Scale(replicas=replicas, stopped=stopping.is_stopped(spec))


def keep(spec: api.ServiceSpec, service: api.Service) -> api.ServiceSpec:
    """Return the file's spec, with the service's state if an operator stopped or started it."""
    is_stopped = stopping.is_stopped(service.spec)
    is_manual = stopping.is_off(spec) != stopping.is_off(service.spec) and (
        is_stopped or stopping.is_off(spec)
    )
    is_same_mode = spec.WhichOneof("mode") == service.spec.WhichOneof("mode")
    deployed = _deployed_scale(service)
    was_off = deployed.stopped or (services.is_replicated(service) and not deployed.replicas)
    is_unchanged = was_off if stopping.is_off(spec) else scale_of(spec) == deployed
    if not (is_manual and is_same_mode and is_unchanged):
        return spec
    if services.is_replicated(service):
        return revisions.with_scale_of(spec, service.spec)
    return stopping.stopped(spec) if is_stopped else stopping.started(spec)


def merge(
    specs: Mapping[str, api.ServiceSpec],
    existing: Mapping[str, api.Service],
    stack_tasks: Iterable[api.Task],
) -> Merged:
    """Apply the manual changes of a stack's services to the specs of its file."""
    active = {
        task.service_id
        for task in stack_tasks
        if tasks.is_wanted_job(task)
        and not (tasks.belongs_to_job(task) and tasks.has_completed(task))
    }
    result = Merged(dict(specs), [])
    kept = {name: keep(spec, existing[name]) for name, spec in specs.items() if name in existing}
    needed = _needed_migrations({**specs, **kept})
    for name, spec in specs.items():
        if (service := existing.get(name)) is None:
            continue
        if stopping.is_off(spec) and service.id not in active and not runs.is_scheduled(service):
            continue  # a manual start ends when the program exits
        if name not in needed or stopping.is_off(spec):
            result.specs[name] = kept[name]
        if note := _describe(spec, result.specs[name], service):
            result.notes.append(note)
    held = {
        name
        for name, spec in result.specs.items()
        if stopping.is_stopped(spec) and spec != specs[name]
    }
    if held:
        _hold_jobs(result, existing, held, needed)
    return result


def _needed_migrations(specs: Mapping[str, api.ServiceSpec]) -> set[str]:
    """Return the services that a running one waits for. Stopping them only cancels their run."""
    members = {name: api.Service(spec=spec) for name, spec in specs.items()}
    needed = set[str]()
    waiting = [
        item
        for item in members.values()
        if not (services.is_job(item) or stopping.is_off(item.spec))
    ]
    while names := dependencies.awaited(waiting) - needed:
        needed |= names
        waiting = [members[name] for name in names if name in members]
    return needed


def _hold_jobs(
    result: Merged, existing: Mapping[str, api.Service], held: set[str], needed: set[str]
) -> None:
    """Stop the new and changed jobs that would run in a stopped stack or without a dependency."""
    specs = result.specs
    jobs = {name for name, spec in specs.items() if services.is_job(api.Service(spec=spec))}
    others = specs.keys() - jobs
    is_stack_stopped = others & held and all(stopping.is_off(specs[name]) for name in others)
    graph = {name: dependencies.read(specs[name]) for name in jobs - needed}
    for name in () if dependencies.cycle(graph) else dependencies.in_order(graph):
        spec = specs[name]
        would_run = not stopping.is_off(spec) and (
            name not in existing or existing[name].spec != spec
        )
        if would_run and (is_stack_stopped or held.intersection(graph[name])):
            specs[name] = stopping.stopped(spec)
            held.add(name)
            result.notes.append(
                f"{name} does not run while the services that it may need are stopped:"
                f" `swarmd start {spec.annotations.labels.get(labels.STACK, name)}` runs it"
            )


def _deployed_scale(service: api.Service) -> api.Service.Scale:
    if service.HasField("deployed_scale"):
        return service.deployed_scale
    # An older release or another client deployed it, and those files declare no stopped services.
    return api.Service.Scale(replicas=scale_of(service.spec).replicas)


def _describe(declared: api.ServiceSpec, spec: api.ServiceSpec, service: api.Service) -> str:
    name, current, deployed = (
        spec.annotations.name,
        scale_of(service.spec),
        _deployed_scale(service),
    )
    if spec != declared:
        state, action, undo = (
            ("stays stopped", "stopped", "start")
            if current.stopped
            else ("keeps running", "started", "stop")
        )
        hint = f"`swarmd {undo} {name}` {undo}s it"
        return f"{name} {state}, because it was {action} manually: {hint}"
    new = scale_of(spec)
    if current.stopped not in (deployed.stopped, new.stopped):
        action = "stop" if current.stopped else "start"
        reason = "another service waits for it" if new == deployed else "the file changes its scale"
        return f"this deployment undoes the manual {action} of {name}: {reason}"
    if current.replicas not in (deployed.replicas, new.replicas):
        return (
            f"this deployment undoes the manual scaling of {name} to"
            f" {counted(current.replicas, 'replica')}: the file has {new.replicas}"
        )
    return ""
