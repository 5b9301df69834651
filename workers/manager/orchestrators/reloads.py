"""Update a running task in place if only the contents of its secrets and configs change."""

from typing import Final

from swarmd import api
from swarmd.api import nodes, tasks
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import reloads
from swarmd.rules.releases import artifacts
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options
from swarmd.store import WriteTx
from workers.manager.common.placement.dirty import is_dirty
from workers.manager.orchestrators import new_task

_OPTION: Final = options.OPTIONS["reload_signal"]
_STABLE_SECONDS: Final = 30.0


def reload(tx: WriteTx, service: api.Service, task: api.Task, now: float) -> api.Task | None:
    """Ask the task's agent to reload it. Return None if the task must be replaced instead."""
    if not reloads.is_configured(service.spec):
        return None
    node = tx.nodes.get(task.node_id)
    if not _is_stable(task, now) or node is None or nodes.is_foreign(node):
        return None
    current, desired = task.spec.container, service.spec.task.container
    if _targets(desired) != _targets(current) or _may_change_variables(tx, current, desired):
        return None
    # A client can reset force_update, so that alone does not show whether the options differ.
    started_with = api.ServiceSpec(
        annotations=task.service_annotations, task=task.spec, endpoint=service.spec.endpoint
    )
    if options.task_settings(started_with) != options.task_settings(service.spec):
        return None
    updated = tx.tasks.copy(task.id)
    container = updated.spec.container
    del container.secrets[:], container.configs[:]
    container.secrets.extend(desired.secrets)
    container.configs.extend(desired.configs)
    if is_dirty(service, updated, node) or artifacts.of_task(updated) != artifacts.of_task(task):
        return None
    updated.spec_version.CopyFrom(service.spec_version)
    if signal := service.spec.annotations.labels.get(_OPTION.label):
        updated.service_annotations.labels[_OPTION.label] = signal
    new_task.mark_update(updated, service)
    reloads.mark_requested(updated, now)
    return tx.tasks.update(updated)


def _is_stable(task: api.Task, now: float) -> bool:
    """Return whether the task is running, and not just between two crashes."""
    if not tasks.is_running(task) or not tasks.is_wanted(task) or tasks.is_unreachable(task):
        return False
    is_restart = TaskLabel.RESTART_ATTEMPT.is_set(task)
    return not is_restart or now - tasks.start_time(task) >= _STABLE_SECONDS


def _may_change_variables(tx: WriteTx, old: api.ContainerSpec, new: api.ContainerSpec) -> bool:
    """Return whether a secret variable has a new version, or can include another file."""
    references = secret_env.references(new)
    secrets = (tx.secrets.get(reference.secret_id) for reference in references.values())
    return references != secret_env.references(old) or any(
        secret is None or secret.spec.HasField("templating") for secret in secrets
    )


def _targets(container: api.ContainerSpec) -> list[tuple[str, bytes]]:
    """Return the path, owner and mode of each file. A reload can change none of them."""
    secrets = [("secret", secret.file.SerializeToString()) for secret in container.secrets]
    configs = [
        ("config", (config.file if config.HasField("file") else config).SerializeToString())
        for config in container.configs
    ]
    return sorted(secrets + configs)
