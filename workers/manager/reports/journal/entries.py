"""Merging of identical notes into journal entries.

Placing ten thousand tasks at once produces one line of output and one row in the store.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

from swarmd.api import times
from swarmd.api.protos.journal_pb2 import JournalEntry, JournalPage

MAX_LISTED_TASKS: Final = 50  # per entry; further tasks are only counted
MAX_ENTRIES_PER_OWNER: Final = 100  # per flush; further reasons are merged
MAX_REASON_LENGTH: Final = 300
VARIOUS: Final = "for various reasons"


class Category(StrEnum):
    """The kinds of events. Each has its own limits, so that no other kind evicts a failure."""

    FAILURE = "failures"
    ROUTINE = "routine"
    CHANGE = "changes"

    def owner_id(self, service_id: str) -> str:
        return f"{service_id}/{self}"


def has_events(page: JournalPage) -> bool:
    """Return whether a page has events, as opposed to the trace of the manager's decisions."""
    return "/" in page.owner_id


class Note(NamedTuple):
    """One decision about a task, service or node."""

    what: str
    why: str = ""
    service_id: str = ""
    service_name: str = ""
    node_id: str = ""  # also set for a task if its node caused the decision
    task_id: str = ""
    slot: int = 0
    task_node_id: str = ""
    successor_id: str = ""
    uptime_seconds: float = 0.0
    category: Category | None = None  # set for an event
    at: float = 0.0  # set if it happened before the store learned of it

    @property
    def owner_id(self) -> str:
        """The ID of the service or node whose pages store this note."""
        if self.category:
            return self.category.owner_id(self.service_id)
        return self.service_id or self.node_id or self.task_node_id


Key = tuple[str, str, str, str, int]


class EntryBuffer:
    """A bounded buffer of entries that have not been written yet."""

    def __init__(self) -> None:
        self._entries: dict[str, dict[Key, JournalEntry]] = {}

    def __bool__(self) -> bool:
        return bool(self._entries)

    def add(self, notes: Iterable[Note], now: float) -> None:
        for note in notes:
            self._add(note, now)

    def drain(self) -> dict[str, list[JournalEntry]]:
        """Empty the buffer and return its entries by owner, oldest first."""
        drained, self._entries = self._entries, {}
        return {owner: list(entries.values()) for owner, entries in drained.items()}

    def _add(self, note: Note, now: float) -> None:
        entries = self._entries.setdefault(note.owner_id, {})
        key = (note.what, note.why, note.service_id, note.node_id, int(note.at))
        if key not in entries and len(entries) >= MAX_ENTRIES_PER_OWNER:
            key = (note.what, VARIOUS, note.service_id, "", 0)
        entry = entries.get(key)
        if entry is None:
            entry = entries[key] = _new_entry(note, key, now)
        if note.task_id:
            entry.task_count += 1
            if entry.task_count <= MAX_LISTED_TASKS:
                entry.tasks.add(
                    id=note.task_id,
                    slot=note.slot,
                    node_id=note.task_node_id,
                    successor_id=note.successor_id,
                    uptime_seconds=note.uptime_seconds,
                )


def _new_entry(note: Note, key: Key, now: float) -> JournalEntry:
    what, why, service_id, node_id, _ = key
    return JournalEntry(
        at=times.timestamp(min(note.at or now, now)),
        what=what,
        why=why[:MAX_REASON_LENGTH],
        service_id=service_id,
        service_name=note.service_name,
        node_id=node_id,
    )
