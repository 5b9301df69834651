"""The etcd membership file, etcd/quorum.json.

    {"node_id": "…", "members": {"<node id>": "10.0.0.5:4242", …}, "start": "existing"}

The manager writes the file. The etcd subprocess rereads it before connecting to a member, so
address changes apply immediately. It also records the last working address of each member in
`reached`, as a fallback if the advertised address is wrong. etcd only runs if this file exists.
"""

import contextlib
import fcntl
import json
import os
from collections.abc import Callable, Mapping, Sequence
from dataclasses import asdict, dataclass, field, replace
from itertools import count
from pathlib import Path
from typing import Any, Final, Self

from swarmd.errors import CorruptStateError
from swarmd.state.state_dir import replace_file
from swarmd.system.files.flushing import flush
from swarmd.system.trees import remove_tree

MOVING: Final = "moving"  # the first member, while the store is being migrated into etcd
EXISTING: Final = "existing"  # a member of an existing cluster
FORCED: Final = "forced"  # the only member after --force-new-cluster
_START_MODES: Final = (MOVING, EXISTING, FORCED)


@dataclass(frozen=True, slots=True, kw_only=True)
class QuorumFile:
    """One member's view of the quorum. `start` selects how etcd initializes its data directory."""

    node_id: str
    members: Mapping[str, str]
    start: str = EXISTING
    forced: bool = False  # --force-new-cluster was applied; cleared by a start without it
    reached: Mapping[str, str] = field(default_factory=dict)

    def candidate_addresses(self) -> Mapping[str, Sequence[str]]:
        """Return the addresses to try for each member: advertised first, then last working."""
        return {
            name: [
                address
                for address in dict.fromkeys((advertised, self.reached.get(name, "")))
                if address
            ]
            for name, advertised in self.members.items()
        }

    def with_reached(self, name: str, address: str) -> Self:
        """Return a copy that records a member's working address."""
        return replace(self, reached={**self.reached, name: address})

    @classmethod
    def load(cls, path: Path) -> Self | None:
        """Read the file, or return None if it is missing. Raise CorruptStateError if invalid."""
        try:
            record = json.loads(path.read_bytes())
            return cls._from_record(record)
        except FileNotFoundError:
            return None
        except (ValueError, TypeError, KeyError) as error:
            message = (
                f"{path} is not a valid list of managers ({error!r}); nothing was changed: "
                "restore a copy of the file, or remove this manager and join it again"
            )
            raise CorruptStateError(message) from error

    def save(self, path: Path) -> None:
        """Replace the file atomically. May raise OSError."""
        replace_file(path, json.dumps({**asdict(self), "members": dict(self.members)}).encode())

    def as_started(self) -> Self:
        """Return a copy marked as fully started."""
        return replace(self, start=EXISTING)

    def at_start(self, *, force: bool) -> Self:
        """Return the state for a start with or without `--force-new-cluster`.

        Repeating the option has no effect, so a restart after a crash does not remove managers that
        have joined since. It applies again only after a start without it.
        """
        if force and not self.forced and self.start != MOVING:  # MOVING has only one member
            members = {self.node_id: self.members.get(self.node_id, "")}
            return replace(self, members=members, start=FORCED, forced=True)
        return replace(self, forced=force)

    @classmethod
    def _from_record(cls, record: Mapping[str, Any]) -> Self:
        node_id, members, start = record["node_id"], dict(record["members"]), record["start"]
        reached = dict(record.get("reached", {}))
        texts = (node_id, *members, *members.values(), *reached, *reached.values())
        if start not in _START_MODES or not all(isinstance(text, str) for text in texts):
            raise ValueError(record)
        forced = record.get("forced", False) is True
        return cls(node_id=node_id, members=members, start=start, forced=forced, reached=reached)


def change(path: Path, update: Callable[[QuorumFile], QuorumFile]) -> QuorumFile | None:
    """Update the file and return its new content, or None if it does not exist.

    The manager and etcd subprocesses both update it at startup, so this blocks on a lock. It may
    raise CorruptStateError or OSError.
    """
    try:
        directory = os.open(path.parent, os.O_RDONLY | os.O_DIRECTORY)
    except FileNotFoundError:
        return None
    try:
        fcntl.flock(directory, fcntl.LOCK_EX)
        current = QuorumFile.load(path)
        changed = update(current) if current is not None else None
        if changed is not None and changed != current:
            changed.save(path)
        return changed
    finally:
        os.close(directory)


def is_shared(path: Path) -> bool:
    """Return whether the store has been completely migrated to etcd.

    An unreadable file counts as True, so that the code that loads it reports the error.
    """
    try:
        current = QuorumFile.load(path)
    except (CorruptStateError, OSError):
        return True
    return current is not None and current.start != MOVING


def discard(directory: Path) -> None:
    """Atomically rename the etcd directory, and then delete it. May raise OSError.

    An etcd that is still running becomes unreachable. This also works on a full disk.
    """
    names = (directory.with_name(f"{directory.name}.gone.{number}") for number in count())
    with contextlib.suppress(FileNotFoundError):
        directory.stat()  # On a read-only disk, renaming a missing directory is another error.
        directory.rename(next(name for name in names if not name.exists()))
        flush(directory.parent)
    sweep(directory)


def sweep(directory: Path) -> None:
    """Delete discarded directories. A later call removes any files that etcd is still writing."""
    for leftover in directory.parent.glob(f"{directory.name}.gone.*"):
        remove_tree(leftover)
