"""Tests for resolving a task's secrets and configs."""

import pytest

from swarmd import api
from tests.support.objects import builders
from workers.agent.executors.errors import RejectedError, TemporaryError
from workers.agent.session.assignments import Changes, Difference, VolumeChanges
from workers.agent.tasks.dependencies import DependencySet

NO_CHANGES = Difference({}, frozenset())


def assign(dependencies: DependencySet, *secrets, configs=(), complete=True, dropped=()) -> None:
    dependencies.apply(
        Changes(
            complete=complete,
            tasks=NO_CHANGES,
            secrets=Difference({item.id: item for item in secrets}, frozenset(dropped)),
            configs=Difference({item.id: item for item in configs}, frozenset()),
            volumes=VolumeChanges(complete, {}, {}),
        )
    )


def task_with(*secrets: str, configs=()) -> api.Task:
    spec = builders.container(
        secrets=[api.SecretReference(secret_id=key) for key in secrets],
        configs=[api.ConfigReference(config_id=key) for key in configs],
    )
    return builders.task(spec=api.TaskSpec(container=spec))


def test_task_gets_only_referenced_objects() -> None:
    referenced, other, config = builders.secret(), builders.secret(), builders.config()
    dependencies = DependencySet()
    assign(dependencies, referenced, other, configs=[config])
    resolved = dependencies.for_task(task_with(referenced.id, configs=[config.id]))
    assert ({referenced.id: referenced}, {config.id: config}) == (
        resolved.secrets,
        resolved.configs,
    )


def test_per_task_secret_takes_precedence() -> None:
    shared = builders.secret()
    task = task_with(shared.id)
    per_task = builders.secret(id=f"{shared.id}.{task.id}")
    dependencies = DependencySet()
    assign(dependencies, per_task)
    assert {shared.id: per_task} == dependencies.for_task(task).secrets
    assign(dependencies, shared, complete=False)
    assert {shared.id: per_task} == dependencies.for_task(task).secrets


def test_missing_object_is_temporary_until_a_complete_assignment() -> None:
    dependencies = DependencySet()
    with pytest.raises(TemporaryError, match="waiting for swarmd to deliver secret s1"):
        dependencies.for_task(task_with("s1"))
    assign(dependencies)
    with pytest.raises(RejectedError, match="not assigned to this node: secret s1, config c1"):
        dependencies.for_task(task_with("s1", configs=["c1"]))


def test_dropped_secret_is_unavailable() -> None:
    secret = builders.secret()
    dependencies = DependencySet()
    assign(dependencies, secret)
    assign(dependencies, complete=False, dropped=[secret.id])
    with pytest.raises(RejectedError):
        dependencies.for_task(task_with(secret.id))
