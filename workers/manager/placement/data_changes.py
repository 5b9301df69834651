"""What a deployment does to data: the directories that it creates empty or leaves behind."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmd import api
from swarmd.api import grants, labels, services
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.runtime import images, replica_data
from swarmd.errors import FailedPreconditionError
from swarmd.store import ReadTx, WriteTx
from workers.manager.placement import data_records

_MAX_LINES: Final = 50


class DataChanges:
    """The effect of replacing services. Those without a new spec stay, unless `is_pruned`."""

    def __init__(
        self,
        tx: WriteTx,
        specs: Iterable[api.ServiceSpec],
        existing: Sequence[api.Service],
        *,
        is_pruned: bool,
    ) -> None:
        self._tx = tx
        self._specs = {spec.annotations.name: spec for spec in specs}
        self._old = {item.spec.annotations.name: item.spec for item in existing}
        dropped = (spec for name, spec in self._old.items() if name not in self._specs)
        self._before, self._after = (
            _by_directory(self._old.values()),
            _by_directory(self._specs.values()),
        )
        self._kept = _by_directory(() if is_pruned else dropped)
        added = [name for name in self._after if name not in self._before]
        self._created = [name for name in added if not self._hosts(name)]
        self._left = [
            name
            for name in self._before
            if name not in self._after and self._hosts(name) and not self._has_other_user(name)
        ]

    def notices(self) -> list[str]:
        """Return a line for each directory, and for each service whose files are split."""
        lines = [
            f"data directory {name} stays behind on {self._hosts(name)}"
            for name in self._left
            if name not in self._kept
        ]
        lines += map(self._describe_new, self._created)
        if len(lines) > _MAX_LINES:
            lines[_MAX_LINES:] = [f"{len(lines) - _MAX_LINES} more data directories change"]
        for name, spec in self._specs.items():
            lines += replica_data.scaling_warnings(self._old.get(name, api.ServiceSpec()), spec)
        return lines

    def check(self, origin: api.Service.Origin, *, allows_empty: bool) -> None:
        """Raise FailedPreconditionError if the change looks like a rename that forgets the data."""
        if allows_empty:
            self._release_old_names()
        elif pairs := list(self._renames(origin)):
            old = ", ".join(f"{name} on {self._hosts(name)}" for name, _ in pairs)
            commands = "".join(f"\n  {line}" for pair in pairs for line in self._commands(*pair))
            raise FailedPreconditionError(
                f"{', '.join(new for _, new in pairs)} would start empty, and the data of {old}"
                f" would stay behind.\nTo hand it over, run this and deploy again:{commands}"
                "\nTo start without it, deploy with --empty-data."
            )
        for name, spec in self._specs.items():
            for directory in () if name in self._old else replica_data.directories_of(spec):
                other = self._kept.get(directory)
                if other and data_records.program_of(other) == data_records.program_of(spec):
                    raise FailedPreconditionError(
                        f"{name} would use {directory} at the same time as"
                        f" {other.annotations.name}, which is no longer in the files: add --prune"
                    )

    def _release_old_names(self) -> None:
        """Let a name whose data was renamed start empty."""
        tx = self._tx
        for name in filter(tx.data.get, self._created):
            if data_records.new_name(tx, record := data_records.edit(tx, name)):
                record.ClearField("home")
                record.ClearField("move")
                data_records.save(tx, record)

    def _describe_new(self, name: str) -> str:
        if other := data_records.new_name(self._tx, self._tx.data.get(name) or ReplicaData()):
            return f"{name} waits for its data: run `swarmctl data rename {other} {name}`"
        return f"data directory {name} is new, and starts empty"

    def _commands(self, old: str, new: str) -> Iterator[str]:
        for service in filter(services.is_per_node, data_records.services_of(self._tx, old)):
            yield f"swarmctl service stop {service.spec.annotations.name}"
        yield f"swarmctl data rename {old} {new}"

    def _renames(self, origin: api.Service.Origin) -> Iterator[tuple[str, str]]:
        """Pair each new directory with the one that it most likely replaces. Scaling has none."""
        before, after = ({*map(_base, names)} for names in (self._before, self._after))
        created = [name for name in self._created if _base(name) not in before]
        left = {name for name in self._left if _base(name) not in after}
        records = self._tx.data.find() if created else ()
        choices = [
            (
                not self._has_program(old, new),
                old.id not in left,
                _slot(old.id) != _slot(new),
                old.id,
                new,
            )
            for old in records
            if old.id not in self._after and self._hosts(old.id)
            for new in created[:_MAX_LINES]
            if old.id in left or self._is_predecessor(old, new, origin)
        ]
        paired: set[str] = set()
        for *_, old_name, new in sorted(choices):
            if paired.isdisjoint((old_name, new)):
                paired.update((old_name, new))
                yield old_name, new

    def _is_predecessor(self, old: ReplicaData, new: str, origin: api.Service.Origin) -> bool:
        """Return whether the data had the new name, or is that of the same, removed program."""
        tx, old_stack = self._tx, data_records.stack_of(old)
        held = filter(None, map(tx.grants.get, origin.grant_ids))
        if origin.limited and not grants.select(held, Grant.DEPLOYER, old_stack):
            return False
        if (former := tx.data.get(new)) and data_records.new_name(tx, former) == old.id:
            return True
        if not self._has_program(old, new) or data_records.services_of(tx, old.id):
            return False
        stack = self._after[new].annotations.labels.get(labels.STACK, "")
        if stack == old_stack:
            return _slot(old.id) == _slot(new)
        has_same_key = old.id.removeprefix(old_stack) == new.removeprefix(stack)
        return has_same_key and not _are_previews(tx, stack, old_stack)

    def _has_program(self, old: ReplicaData, new: str) -> bool:
        return data_records.program_of(self._after[new]) in old.programs

    def _has_other_user(self, name: str) -> bool:
        users = data_records.services_of(self._tx, name)
        return any(service.spec.annotations.name not in self._old for service in users)

    def _hosts(self, name: str) -> str:
        """Return where the directory is, or "" if it does not exist under this name."""
        if (record := self._tx.data.get(name)) is None or data_records.new_name(self._tx, record):
            return ""
        home = "" if record.home.tentative else record.home.hostname
        return home or ", ".join(sorted(copy.hostname for copy in record.copies))


def _by_directory(specs: Iterable[api.ServiceSpec]) -> dict[str, api.ServiceSpec]:
    processes = (spec for spec in specs if images.is_host(spec.task.container.image))
    return {name: spec for spec in processes for name in replica_data.directories_of(spec)}


def _base(name: str) -> str:
    return name.partition(".")[0]


def _slot(name: str) -> str:
    return name.partition(".")[2]


def _are_previews(tx: ReadTx, *stacks: str) -> bool:
    """Return whether the names differ only in their numbers, or share a grant's prefix."""
    patterns = (grant.stack for grant in tx.grants.find() if grant.stack.endswith(grants.WILDCARD))
    prefixes = (pattern.removesuffix(grants.WILDCARD) for pattern in patterns)
    return len({re.sub("[0-9]+", "0", stack) for stack in stacks}) == 1 or any(
        all(stack.startswith(prefix) for stack in stacks) for prefix in prefixes
    )
