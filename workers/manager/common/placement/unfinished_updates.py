"""Rules for a service whose update has not reached every replica.

Such an update keeps its status and its rollback target until a change replaces tasks.
"""

from collections.abc import Iterator
from itertools import islice
from typing import Final

from swarmd import api
from swarmd.api import services, tasks
from swarmd.rules import defaults
from swarmd.rules.lifecycle import stopping, task_restarts
from swarmd.rules.releases import _builds
from swarmd.rules.replicas._proof import has_worked
from swarmd.rules.replicas.summary import Summary
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by
from workers.manager.common.facts import facts_of
from workers.manager.common.placement import fit
from workers.manager.common.placement.dirty import is_dirty

_SAMPLE_SIZE: Final = 20  # bounds the work for each new replica of a large service


def is_unfinished(tx: ReadTx, service: api.Service, now: float) -> bool:
    """Return whether an update or rollback is running, is paused or waits for a dependency.

    A paused update is finished if every replica has the new version and has become stable. The
    rollback of a change that replaced no task is finished at once.
    """
    if services.is_job(service) or services.update_completed(service):
        return False
    if services.update_paused(service):
        return bool(outdated(tx, service)) or not is_stable(tx, service, now)
    has_previous = service.HasField("previous_spec")
    keeps_tasks = has_previous and has_same_tasks(service.previous_spec, service.spec)
    if services.update_in_progress(service):
        return not keeps_tasks or bool(outdated(tx, service))
    return has_previous and not keeps_tasks and bool(outdated(tx, service))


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


def has_same_tasks(first: api.ServiceSpec, second: api.ServiceSpec) -> bool:
    """Return whether the specs create the same tasks."""
    return (
        first.task == second.task
        and first.endpoint == second.endpoint
        and options.task_settings(first) == options.task_settings(second)
        and not _builds.is_rebuilt(first, second)
    )


def _wanted(tx: ReadTx, service: api.Service) -> Iterator[api.Task]:
    return filter(tasks.is_wanted, tx.tasks.find(by.service(service.id)))


def outdated(tx: ReadTx, service: api.Service) -> list[api.Task]:
    """Return some of the tasks that the update has not replaced."""
    current = _wanted(tx, service)
    dirty = (task for task in current if is_dirty(service, task, tx.nodes.get(task.node_id)))
    return list(islice(dirty, _SAMPLE_SIZE))


def stable_seconds(service: api.Service) -> float:
    """Return how long the release of a paused update has to work to no longer count as failed."""
    return max(defaults.monitor(service.spec.update), task_restarts.STABLE_SECONDS)


def is_stable(tx: ReadTx, service: api.Service, now: float) -> bool:
    return has_worked(Summary(facts_of(tx, service, now)).replicas, stable_seconds(service))


def has_references(tx: ReadTx, spec: api.TaskSpec) -> bool:
    """Return whether the secrets, configs and networks of an earlier version still exist."""
    return (
        all(tx.secrets.get(secret.secret_id) for secret in spec.container.secrets)
        and all(tx.configs.get(config.config_id) for config in spec.container.configs)
        and all(tx.networks.get(network.target) for network in spec.networks)
    )
