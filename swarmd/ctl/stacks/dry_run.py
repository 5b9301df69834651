"""Describe what `swarmctl stack deploy` would do, without changing or uploading anything."""

from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import services
from swarmd.api.protos import revisions_pb2 as messages
from swarmd.common import masking
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all, list_stack_objects, list_tasks
from swarmd.ctl.command_line.warning import format_warning
from swarmd.ctl.compose.stack import Stack
from swarmd.ctl.output.history import format_differences
from swarmd.ctl.stacks import deploy
from swarmd.ctl.views.rows import natural_sort_key
from swarmd.rules.display.words import counted
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import manual_changes, reloads, stopping
from swarmd.rules.releases import _builds, revisions, spec_diff
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options

_RUNS_AGAIN: Final = "Runs the job again"
_NEW: Final = "(new) "  # with a name, it stands for an ID that does not exist yet


async def describe_deployment(
    control: Control, stack: Stack, settings: deploy.DeploySettings
) -> list[str]:
    """Return the lines of a plan. Raise SwarmError if the manager would reject the deployment."""
    await deploy.check_external(control, stack)
    existing = await list_stack_objects(control, "service", stack.name)
    obsolete = deploy.obsolete_services(stack, existing) if settings.prune else []
    lines = [f"Would remove service {display_name(service)}" for service in obsolete]
    objects = await deploy.fetch_references(control, stack)
    for name in sorted(stack.networks.keys() - objects["network"].keys()):
        lines.append(f"Would create network {name}")
        objects["network"][name] = api.Network(id=_NEW + name)
    for kind in deploy.PAYLOAD_KINDS:
        lines += await _plan_payloads(control, kind, stack, objects[kind])
    desired = await deploy.resolve_specs(control, stack, objects, existing, settings, upload=False)
    # New secrets had no ID until now, so that they were not used to resolve an artifact.
    for reference in (ref for spec in desired.values() for ref in spec.task.container.secrets):
        reference.secret_id = reference.secret_id or _NEW + reference.secret_name
    service_ids = [service.id for service in existing.values()]
    all_tasks = await list_tasks(control, service_ids=service_ids) if existing else []
    desired, notes = manual_changes.merge(desired, existing, all_tasks)
    lines += (format_warning(note) for note in notes)
    changed = [
        spec
        for name, spec in desired.items()
        if name not in existing
        or existing[name].spec != spec
        or secret_env.env_file_references(spec)
    ]
    request = messages.GetPreviewRequest(
        specs=changed,
        removed_service_ids=[service.id for service in obsolete],
        empty_data=settings.empty_data,
    )
    if not settings.prune:
        request.omitted_service_ids[:] = [s.id for s in deploy.obsolete_services(stack, existing)]
    preview = await control.releases.GetPreview(request)
    outdated = set(preview.outdated_task_ids)
    hostnames = {node.id: display_name(node) for node in await list_all(control, "node")}
    network_names = {item.id: display_name(item) for item in await list_all(control, "network")}
    for name, spec in desired.items():
        current = existing.get(name)
        if current is None:
            lines += [
                f"Would create service {name}",
                *_diff(_blank(spec), spec, network_names, stack),
            ]
        elif current.spec == spec and current.id not in preview.also_changed_ids:
            lines.append(f"Unchanged service {name}")
        else:
            replaced = [
                _task_name(name, task, hostnames)
                for task in all_tasks
                if task.id in outdated and task.service_id == current.id
            ]
            lines += [
                f"Would update service {name}",
                *_diff(current.spec, spec, network_names, stack),
            ]
            lines += (f"  {effect}" for effect in _describe_effects(current, spec, replaced))
            notices = sorted(
                format_warning(f"{_task_name(name, task, {})}: {preview.data_notices[task.id]}")
                for task in all_tasks
                if task.id in preview.data_notices and task.service_id == current.id
            )
            lines += (f"  {notice}" for notice in notices)
    lines += (f"Would create empty data directory {name}" for name in preview.new_data)
    return lines + [format_warning(warning) for warning in preview.warnings]


async def list_differences(
    control: Control,
    stack: Stack,
    desired: Mapping[str, api.ServiceSpec],
    existing: Mapping[str, api.Service],
) -> dict[str, list[str]]:
    """Return the lines with the changed settings of each service that exists."""
    network_names = {item.id: display_name(item) for item in await list_all(control, "network")}
    differences = {}
    for name, old in existing.items():
        if desired.get(name, old.spec) != old.spec:
            spec = manual_changes.keep(desired[name], old)
            differences[name] = list(_diff(old.spec, spec, network_names, stack))
            if spec != old.spec and _runs_again(old, spec):
                differences[name].append(f"  {_RUNS_AGAIN}")
    return differences


def _runs_again(current: api.Service, spec: api.ServiceSpec) -> bool:
    """Return whether a changed spec starts a run of a job."""
    waits = runs.is_scheduled(current) or runs.has_schedule(api.Service(spec=spec))
    only_starts = stopping.started(current.spec) == stopping.started(spec)
    is_skipped = runs.is_skipped(current) and only_starts
    return services.is_job(current) and not (waits or is_skipped or runs.is_disabled(spec))


async def _plan_payloads(
    control: Control, kind: str, stack: Stack, referenced: dict[str, Any]
) -> list[str]:
    """Describe the new secrets or configs, and put stand-ins for them into `referenced`."""
    lines = []
    for name, planned in (await deploy.plan_payloads(control, kind, stack)).items():
        created = planned.annotations.name
        reason = "" if created == name else ": its data has changed"
        lines.append(f"Would create {kind} {created}{reason}")
        message = api.Secret if kind == "secret" else api.Config
        referenced[name] = message(id="" if kind == "secret" else _NEW + created, spec=planned)
    return lines


def _blank(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return a spec with default settings, so that a comparison lists all others."""
    blank = api.ServiceSpec(annotations=api.Annotations(name=spec.annotations.name))
    blank.task.container.SetInParent()
    return blank


def _diff(
    old: api.ServiceSpec, new: api.ServiceSpec, network_names: Mapping[str, str], stack: Stack
) -> Iterator[str]:
    named = [api.ServiceSpec(), api.ServiceSpec()]
    for copy, spec in zip(named, (old, new), strict=True):
        copy.CopyFrom(spec)
        copy.task.force_update = 0
        for network in copy.task.networks:
            network.target = network_names.get(network.target, network.target.removeprefix(_NEW))
    return format_differences(
        _hide_variables(change, stack) for change in spec_diff.compare(*named)
    )


def _hide_variables(change: spec_diff.Difference, stack: Stack) -> spec_diff.Difference:
    """Undo substitutions. The old setting probably has an earlier value of the same variable."""
    new = change.new and masking.replace_values(change.new, stack.placeholders)
    if new == change.new or not change.is_free_text:
        return change
    return change._replace(old=change.old and spec_diff.HIDDEN, new=new)


def _task_name(service_name: str, task: api.Task, hostnames: Mapping[str, str]) -> str:
    name = f"{service_name}.{task.slot}" if task.slot else service_name
    return f"{name} on {hostnames[task.node_id]}" if task.node_id in hostnames else name


def _describe_effects(
    current: api.Service, spec: api.ServiceSpec, replaced: Iterable[str]
) -> Iterator[str]:
    is_forced = spec.task.force_update != current.spec.task.force_update
    if _builds.is_rebuilt(current.spec, spec):
        yield "Runs the new build of its image"
    elif is_forced:
        yield "Restarts because a dependency changes"
    if services.is_job(current):
        yield _RUNS_AGAIN if _runs_again(current, spec) else "Applies from the next run"
        return
    names = sorted(replaced, key=natural_sort_key)
    verb = "Reloads" if _only_reloads(current.spec, spec) and not is_forced else "Replaces"
    yield (
        f"{verb} {counted(len(names), 'replica')}: {', '.join(names)}"
        if names
        else "Replaces no replicas"
    )
    if change := spec.replicated.replicas - current.spec.replicated.replicas:
        yield f"{'Adds' if change > 0 else 'Removes'} {counted(abs(change), 'replica')}"


def _only_reloads(old: api.ServiceSpec, new: api.ServiceSpec) -> bool:
    """Return whether running tasks get new versions of their files in place."""
    files = {
        (kind, reference.file.name)
        for kind in deploy.PAYLOAD_KINDS
        for reference in getattr(new.task.container, f"{kind}s")
    }
    before, after = (api.ServiceSpec(task=spec.task, endpoint=spec.endpoint) for spec in (old, new))
    return (
        reloads.is_configured(new)
        and old != new  # Otherwise the manager changes the format of a secret.
        and secret_env.references(old.task.container) == secret_env.references(new.task.container)
        and options.task_settings(old) == options.task_settings(new)
        and all(
            (change.setting, change.key) in files and change.old is not None
            for change in revisions.changes(before, after)
        )
    )
