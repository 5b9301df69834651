"""The secrets and configs assigned to this node.

Secrets are kept in memory only. After an agent restart they arrive again with the first complete
assignment. Some configs are also cached on disk (config_cache.py).
"""

from collections.abc import Iterable, Mapping
from typing import TypeVar

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import secret_env
from swarmd.rules.settings import options
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import RejectedError, TemporaryError
from workers.agent.session.assignments import Changes, Difference

_T = TypeVar("_T", api.Secret, api.Config)


class DependencySet:
    """All assigned secrets and configs. A task can access only those that its spec references."""

    def __init__(self) -> None:
        self.secrets: dict[str, api.Secret] = {}
        self.configs: dict[str, api.Config] = {}
        self.is_complete = False
        """Whether a complete assignment has arrived. After that, missing objects will not appear.
        """

    def apply(self, changes: Changes) -> None:
        """Apply a message's changes. Call this before applying its tasks, which depend on them."""
        _apply_difference(self.secrets, changes.secrets)
        _apply_difference(self.configs, changes.configs)
        self.is_complete = self.is_complete or changes.complete

    def for_task(self, task: api.Task) -> Dependencies:
        """Return the task's secrets and configs.

        If any is missing, raise TemporaryError before the first complete assignment and
        RejectedError after it.
        """
        container = task.spec.container
        secrets, missing_secrets = self._find_secrets(
            task, [ref.secret_id for ref in container.secrets]
        )
        configs, missing_configs = _find(self.configs, [ref.config_id for ref in container.configs])
        missing = [f"secret {key}" for key in missing_secrets]
        missing += [f"config {key}" for key in missing_configs]
        if missing:
            names = ", ".join(missing)
            if self.is_complete:
                raise RejectedError(TaskCondition.MISSING_PAYLOAD.text(names))
            raise TemporaryError(f"waiting for swarmd to deliver {names}")
        return Dependencies(secrets, configs)

    def missing(self, task: api.Task) -> list[str]:
        """Name the task's secrets and configs that this node does not have."""
        container = task.spec.container
        secrets = {ref.secret_id: ref.secret_name for ref in container.secrets}
        configs = {ref.config_id: ref.config_name for ref in container.configs}
        return [
            *(f"secret {secrets[key]}" for key in self._find_secrets(task, secrets)[1]),
            *(f"config {name}" for key, name in configs.items() if key not in self.configs),
        ]

    def secret_values(self, task: api.Task) -> list[str] | None:
        """Return each line of the task's secret variables, or None if they are unknown.

        They are unknown for a template, and after a restart until a manager has sent the secrets.
        """
        container = task.spec.container
        ids = [reference.secret_id for reference in secret_env.references(container).values()]
        secrets, missing = self._find_secrets(task, ids)
        if missing or any(secret.spec.HasField("templating") for secret in secrets.values()):
            return None
        try:
            variables = secret_env.resolve(
                options.of_task(task), container, lambda ref: secrets[ref.secret_id].spec.data
            )
        except InvalidArgumentError:
            return None
        return [line.strip() for value in variables.values() for line in value.splitlines()]

    def _find_secrets(
        self, task: api.Task, ids: Iterable[str]
    ) -> tuple[dict[str, api.Secret], list[str]]:
        """Look up secrets like `_find`, preferring per-task ones with the ID `<secret>.<task>`."""
        present, missing = _find(self.secrets, ids)
        per_task = {key: self.secrets.get(f"{key}.{task.id}") for key in [*present, *missing]}
        present |= {key: secret for key, secret in per_task.items() if secret is not None}
        return present, [key for key in missing if key not in present]


def _find(objects: Mapping[str, _T], ids: Iterable[str]) -> tuple[dict[str, _T], list[str]]:
    keys = list(ids)
    present = {key: objects[key] for key in keys if key in objects}
    return present, [key for key in keys if key not in objects]


def _apply_difference(objects: dict[str, _T], difference: Difference[_T]) -> None:
    for key in difference.dropped:
        objects.pop(key, None)
    objects.update(difference.changed)
