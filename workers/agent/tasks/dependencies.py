"""The secrets and configs that the tasks of this node may read, as its sessions assign them.

Secrets are kept in memory only. After an agent restart they arrive again with the first complete
assignment. Some configs are also cached on disk (config_cache.py).
"""

from collections.abc import Iterable, Mapping
from typing import TypeVar

from swarmd import api
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import RejectedError, TemporaryError
from workers.agent.session.assignments import Changes, Difference

_T = TypeVar("_T", api.Secret, api.Config)


class DependencySet:
    """Everything assigned to this node; each task sees what its own spec names."""

    def __init__(self) -> None:
        self.secrets: dict[str, api.Secret] = {}
        self.configs: dict[str, api.Config] = {}
        self.is_complete = False
        """Whether there was a complete assignment: what is missing after it does not come."""

    def apply(self, changes: Changes) -> None:
        """Take a message's changes; called before its tasks are, since those rely on it."""
        _take(self.secrets, changes.secrets)
        _take(self.configs, changes.configs)
        self.is_complete = self.is_complete or changes.complete

    def for_task(self, task: api.Task) -> Dependencies:
        """What the task may read; raises when something is missing.

        TemporaryError before the first complete assignment, RejectedError after it.
        """
        container = task.spec.container
        secrets, no_secrets = self._secrets_of(task, [ref.secret_id for ref in container.secrets])
        configs, no_configs = _find(self.configs, [ref.config_id for ref in container.configs])
        missing = [f"secret {each}" for each in no_secrets]
        missing += [f"config {each}" for each in no_configs]
        if missing:
            names = ", ".join(missing)
            if self.is_complete:
                raise RejectedError(f"not assigned to this node: {names}")
            raise TemporaryError(f"waits for a manager to send {names}")
        return Dependencies(secrets, configs)

    def missing(self, task: api.Task) -> list[str]:
        """Name the task's secrets and configs that this node does not have."""
        container = task.spec.container
        secrets = {ref.secret_id: ref.secret_name for ref in container.secrets}
        configs = {ref.config_id: ref.config_name for ref in container.configs}
        return [
            *(f"secret {secrets[key]}" for key in self._secrets_of(task, secrets)[1]),
            *(f"config {name}" for key, name in configs.items() if key not in self.configs),
        ]

    def _secrets_of(
        self, task: api.Task, ids: Iterable[str]
    ) -> tuple[dict[str, api.Secret], list[str]]:
        """As `_find`; a secret made for this task alone has the id `<secret>.<task>`."""
        found, missing = _find(self.secrets, ids)
        own = {each: self.secrets.get(f"{each}.{task.id}") for each in [*found, *missing]}
        found |= {each: secret for each, secret in own.items() if secret is not None}
        return found, [each for each in missing if each not in found]


def _find(objects: Mapping[str, _T], ids: Iterable[str]) -> tuple[dict[str, _T], list[str]]:
    wanted = list(ids)
    found = {each: objects[each] for each in wanted if each in objects}
    return found, [each for each in wanted if each not in objects]


def _take(objects: dict[str, _T], difference: Difference[_T]) -> None:
    for each in difference.dropped:
        objects.pop(each, None)
    objects.update(difference.changed)
