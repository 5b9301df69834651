"""Rules for a service whose update has not reached every replica.

Such an update keeps its status and its rollback target until a change replaces tasks. While it is
paused, new replicas get the version of the replicas that it has not reached.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from swarmd import api
from swarmd.api import defaults, services, tasks, times
from swarmd.api.lifecycle import restarts, stopping
from swarmd.api.settings import options
from swarmd.api.task_labels import TaskLabel
from swarmd.store import ReadTx, by
from workers.manager.placement import fit
from workers.manager.placement.dirty import is_dirty

_SAMPLE_SIZE: Final = 20  # bounds the work for each new replica of a large service


def is_unfinished(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Return whether an update or rollback is running, is paused or waits for a dependency.

    A paused update is finished if every replica has the new version and has become stable. The
    rollback of a change that replaced no task is finished at once.
    """
    if services.is_job(service) or services.update_completed(service):
        return False
    if services.update_paused(service):
        return bool(_outdated(tx, service)) or not _is_stable(tx, service, now)
    has_previous = service.HasField("previous_spec")
    keeps_tasks = has_previous and has_same_tasks(service.previous_spec, service.spec)
    if services.update_in_progress(service):
        return not keeps_tasks or bool(_outdated(tx, service))
    return has_previous and not keeps_tasks and bool(_outdated(tx, service))


def replaces_tasks(tx: ReadTx, service: api.Service, spec: api.ServiceSpec) -> bool:
    """Return whether the change to `spec` is meant to replace tasks.

    New placement rules are if a task has no node that meets them. New registry credentials are if
    no task of the current version has pulled its image.
    """
    old, new = stopping.started(service.spec), stopping.started(spec)
    current = tx.tasks.find(by.service(service.id))
    if new.task.placement != old.task.placement:
        hosts = (tx.nodes.get(task.node_id) for task in current if tasks.is_wanted(task))
        if not all(node is not None and fit.satisfies(new.task, node) for node in hosts):
            return True
    if new.task.container.pull_options != old.task.container.pull_options and not any(
        task.spec_version == service.spec_version and tasks.has_started(task) for task in current
    ):
        return True
    for task_spec in (old.task, new.task):
        task_spec.ClearField("placement")
        if task_spec.HasField("container"):
            task_spec.container.ClearField("pull_options")
    return not has_same_tasks(old, new)


def version_for_new_replica(tx: ReadTx, service: api.Service, task: api.Task) -> api.Service:
    """Return the service with the spec for the replica that the unstored `task` is to fill."""
    if not services.update_paused(service) or services.is_job(service):
        return service
    now, node = times.seconds(task.status.timestamp), tx.nodes.get(task.node_id)
    if models := _just_added(tx, task, now) or _outdated(tx, service):
        model = max(models, key=lambda other: (tasks.is_running(other), tasks.created(other)))
        spec = api.ServiceSpec(annotations=model.service_annotations, task=model.spec)
        if model.endpoint.HasField("spec"):
            spec.endpoint.CopyFrom(model.endpoint.spec)
        version = model.spec_version
    elif _has_working_previous_spec(service) and not _is_stable(tx, service, now):
        spec, version = stopping.started(service.previous_spec), service.previous_spec_version
    else:
        return service
    if not has_references(tx, spec.task) or (node and not fit.satisfies(spec.task, node)):
        return service
    return api.Service(id=service.id, spec=spec, spec_version=version)


def has_same_tasks(first: api.ServiceSpec, second: api.ServiceSpec) -> bool:
    """Return whether the specs create the same tasks."""
    return (
        first.task == second.task
        and first.endpoint == second.endpoint
        and options.task_settings(first) == options.task_settings(second)
    )


def _wanted(tx: ReadTx, service: api.Service) -> Iterator[api.Task]:
    return filter(tasks.is_wanted, tx.tasks.find(by.service(service.id)))


def _outdated(tx: ReadTx, service: api.Service) -> list[api.Task]:
    """Return some of the tasks that the update has not replaced."""
    current = _wanted(tx, service)
    outdated = (task for task in current if is_dirty(service, task, tx.nodes.get(task.node_id)))
    return list(islice(outdated, _SAMPLE_SIZE))


def _just_added(tx: ReadTx, task: api.Task, now: float) -> list[api.Task]:
    """Return the replica in the preceding slot if the same scaling added it, to avoid a search."""
    neighbors = tx.tasks.find(by.slot(task.service_id, task.slot - 1)) if task.slot else []
    return [
        other
        for other in filter(tasks.is_wanted, neighbors)
        if tasks.created(other) >= now
        and not (TaskLabel.RESTART_ATTEMPT.is_set(other) or TaskLabel.UPDATE.is_set(other))
    ]


def _is_stable(tx: ReadTx, service: api.Service, now: float) -> bool:
    current = list(_wanted(tx, service))
    seconds = max(defaults.monitor(service.spec.update), restarts.STABLE_SECONDS)
    return bool(current) and all(
        tasks.is_running(task) and now - tasks.since(task) >= seconds for task in current
    )


def _has_working_previous_spec(service: api.Service) -> bool:
    """Return False after a rollback, whose previous spec is the one that it was meant to undo."""
    is_update = service.update_status.state == api.UpdateStatus.UpdateState.PAUSED
    return is_update and service.HasField("previous_spec")


def has_references(tx: ReadTx, spec: api.TaskSpec) -> bool:
    """Return whether the secrets, configs and networks of an earlier version still exist."""
    return (
        all(tx.secrets.get(secret.secret_id) for secret in spec.container.secrets)
        and all(tx.configs.get(config.config_id) for config in spec.container.configs)
        and all(tx.networks.get(network.target) for network in spec.networks)
    )
