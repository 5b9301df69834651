"""What a deployment does to data: the directories that it creates empty or leaves behind."""

import re
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmd import api
from swarmd.api import images, services
from swarmd.api.protos.access_pb2 import Grant
from swarmd.api.protos.data_pb2 import ReplicaData
from swarmd.api.protos.deployments_pb2 import Deployment
from swarmd.api.protos.revisions_pb2 import GetPreviewResponse
from swarmd.errors import FailedPreconditionError
from swarmd.rules import grants, labels
from swarmd.rules.runtime import replica_data
from swarmd.store import ReadTx, WriteTx
from workers.manager.common.placement import data_records

_MAX_COMPARED: Final = 100  # new directories, each of which is compared with all records


class DataChanges:
    """The effect of replacing services. Those without a new spec stay, unless `is_pruned`."""

    def __init__(
        self,
        tx: WriteTx,
        specs: Iterable[api.ServiceSpec],
        existing: Sequence[api.Service],
        origin: api.Service.Origin,
        *,
        is_pruned: bool,
    ) -> None:
        self._tx = tx
        self._origin = origin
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

    def report(self, result: Deployment | GetPreviewResponse) -> None:
        """Add the new directories, and warnings about the data that is not used."""
        lines = [
            f"data directory {name} stays behind on {self._hosts(name)}"
            for name in self._left
            if name not in self._kept
        ]
        for name in self._created:
            if other := self._new_name(name):
                lines.append(
                    f"{name} waits for its data: run `swarmctl data rename {other} {name}`"
                )
            else:
                result.new_data.append(name)
        lines += (
            f"{new} does not get the data of {old.id} on {self._hosts(old.id)}; if the stack was"
            " renamed, see `swarmctl data rename --help`"
            for old, new in self._pairs()
            if self._is_namesake(old, new) and (self._has_program(old, new) or self._is_orphan(old))
        )
        for name, spec in self._specs.items():
            lines += replica_data.scaling_warnings(self._old.get(name, api.ServiceSpec()), spec)
        result.warnings.extend(lines)

    def check(self, *, allows_empty: bool) -> None:
        """Raise FailedPreconditionError if the change looks like a rename that forgets the data."""
        if allows_empty:
            self._release_old_names()
        elif pairs := list(self._renames()):
            old = ", ".join(f"{name} on {self._hosts(name)}" for name, _ in pairs)
            commands = "".join(f"\n  {line}" for pair in pairs for line in self._commands(*pair))
            raise FailedPreconditionError(
                f"{', '.join(new for _, new in pairs)} would start empty, and the data of {old}"
                f" would stay behind.\nTo hand it over, run this and deploy with --prune:{commands}"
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
        for name in filter(self._new_name, self._created):
            record = data_records.edit(self._tx, name)
            record.ClearField("home")
            record.ClearField("move")
            data_records.save(self._tx, record)

    def _commands(self, old: str, new: str) -> Iterator[str]:
        for service in filter(services.is_per_node, data_records.services_of(self._tx, old)):
            yield f"swarmd stop {service.spec.annotations.name}"
        yield f"swarmctl data rename {old} {new}"

    def _pairs(self) -> Iterator[tuple[ReplicaData, str]]:
        """Combine the caller's other data with each new directory that is not due to scaling."""
        known, origin = set(map(_base, self._before)), self._origin
        created = [name for name in self._created if _base(name) not in known][:_MAX_COMPARED]
        held = list(filter(None, map(self._tx.grants.get, origin.grant_ids)))
        in_use = set(map(_base, self._after))
        for old in self._tx.data.find() if created else ():
            is_own = not origin.limited or grants.select(
                held, Grant.DEPLOYER, data_records.stack_of(old)
            )
            if is_own and _base(old.id) not in in_use and self._hosts(old.id):
                yield from ((old, new) for new in created)

    def _renames(self) -> Iterator[tuple[str, str]]:
        """Pair each new directory with the one that it most likely replaces."""

        def unlikeness(pair: tuple[ReplicaData, str]) -> tuple[object, ...]:
            old, new = pair
            is_other_slot = _slot(old.id) != _slot(new)
            return not self._has_program(old, new), old.id not in self._left, is_other_slot, old.id

        paired: set[str] = set()
        for old, new in sorted(
            (p for p in self._pairs() if self._is_predecessor(*p)), key=unlikeness
        ):
            if paired.isdisjoint((old.id, new)):
                paired.update((old.id, new))
                yield old.id, new

    def _is_predecessor(self, old: ReplicaData, new: str) -> bool:
        """Return whether the data is left now, had the new name, or is of the same program."""
        if old.id in self._left or self._new_name(new) == old.id:
            return True
        is_sibling = (data_records.stack_of(old), _slot(old.id)) == (self._stack(new), _slot(new))
        is_same = self._has_program(old, new) and self._is_orphan(old)
        return is_same and (is_sibling or self._is_namesake(old, new))

    def _is_namesake(self, old: ReplicaData, new: str) -> bool:
        """Return whether the names differ only in their stacks, which are not previews."""
        old_stack, stack = data_records.stack_of(old), self._stack(new)
        has_same_key = old.id.removeprefix(old_stack) == new.removeprefix(stack)
        return has_same_key and not _are_previews(self._tx, stack, old_stack)

    def _is_orphan(self, record: ReplicaData) -> bool:
        return not data_records.services_of(self._tx, record.id)

    def _stack(self, new: str) -> str:
        return self._after[new].annotations.labels.get(labels.STACK, "")

    def _new_name(self, name: str) -> str:
        return data_records.new_name(self._tx, self._tx.data.get(name) or ReplicaData())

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
