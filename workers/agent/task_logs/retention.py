"""The index of retained logs, and the rules that select which of them to delete. No I/O."""

import re
from collections import OrderedDict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final, Self

from swarmd import api
from swarmd.api import times
from swarmd.rules.settings import options

MAX_ENTRIES: Final = 20_000
"""The number of removed tasks per node, which bounds memory use and the scan at startup."""

ID: Final = re.compile(r"[\w-]{1,100}", re.ASCII)
_NAME: Final = re.compile(rf"({ID.pattern})" + r"\.([0-9]{1,20})" * 4, re.ASCII)


@dataclass(frozen=True, slots=True)
class Entry:
    """The logs of one removed task. Times are in milliseconds since the epoch."""

    service_id: str
    task_id: str
    slot: int
    first_line_ms: int
    removed_ms: int
    size: int

    @property
    def name(self) -> str:
        """The name of its directory. It holds all metadata, so archiving writes no file."""
        return f"{self.task_id}.{self.slot}.{self.first_line_ms}.{self.removed_ms}.{self.size}"

    @classmethod
    def parse(cls, service_id: str, name: str) -> Self | None:
        match = _NAME.fullmatch(name)
        return cls(service_id, match[1], *map(int, match.groups()[1:])) if match else None


@dataclass(frozen=True, slots=True)
class Policy:
    """The limits of one service, from its newest task."""

    max_bytes: int = options.DEFAULTS["log_retention_size"]
    max_seconds: float = options.DEFAULTS["log_retention"]
    task_created: float = field(default=0.0, compare=False)

    @classmethod
    def of_task(cls, task: api.Task) -> Self:
        values = options.of_task(task)
        created = times.seconds(task.meta.created_at)
        return cls(values.log_retention_size, values.log_retention, created)


@dataclass(slots=True)
class ServiceLogs:
    """The entries of one service by task ID, oldest first."""

    policy: Policy = field(default_factory=Policy)
    entries: OrderedDict[str, Entry] = field(default_factory=OrderedDict)
    size: int = 0


class Index:
    """The entries of all services. The `evict` methods remove entries and yield them."""

    def __init__(self) -> None:
        self.services: dict[str, ServiceLogs] = {}
        self.size = 0
        self.count = 0

    def get(self, service_id: str, task_id: str) -> Entry | None:
        service = self.services.get(service_id)
        return service.entries.get(task_id) if service else None

    def policy_for(self, task: api.Task) -> Policy:
        """Return the limits of the task's service. Older tasks may have outdated options."""
        own, service = Policy.of_task(task), self.services.get(task.service_id)
        is_outdated = service is not None and own.task_created < service.policy.task_created
        return service.policy if service and is_outdated else own

    def add(self, entry: Entry) -> None:
        """Add a task that is not in the index as the newest entry of its service."""
        service = self.services.setdefault(entry.service_id, ServiceLogs())
        service.entries[entry.task_id] = entry
        service.size += entry.size
        self.size += entry.size
        self.count += 1

    def remove(self, entry: Entry) -> Entry:
        service = self.services[entry.service_id]
        del service.entries[entry.task_id]
        service.size -= entry.size
        self.size -= entry.size
        self.count -= 1
        if not service.entries:
            del self.services[entry.service_id]
        return entry

    def evict_for_service(self, service_id: str, now: float) -> Iterator[Entry]:
        """Apply a service's limits. Its newest entry may exceed the size unless that is 0."""
        while service := self.services.get(service_id):
            oldest, policy = next(iter(service.entries.values())), service.policy
            may_exceed = len(service.entries) == 1 and policy.max_bytes
            is_expired = oldest.removed_ms / 1000 + policy.max_seconds <= now
            if not is_expired and (service.size <= policy.max_bytes or may_exceed):
                return
            yield self.remove(oldest)

    def evict_for_node(self, max_bytes: int) -> Iterator[Entry]:
        """Apply the node's limits to the largest service, so that it cannot displace quiet ones."""
        while self.size > max_bytes or self.count > MAX_ENTRIES:
            if self.size > max_bytes:
                service = max(self.services.values(), key=lambda logs: logs.size)
            else:
                service = max(self.services.values(), key=lambda logs: len(logs.entries))
            yield self.remove(next(iter(service.entries.values())))
