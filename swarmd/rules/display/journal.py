"""Display text for journal entries, whose stored event names are machine-readable output."""

from typing import Final

from swarmd.api.protos.journal_pb2 import JournalEntry

_EVENT_NAMES: Final = {
    "placed": "assigned",
    "waits": "pending",
    "given up": "not restarted",
    "held": "breaker opened",
    "probed": "breaker probing",
    "released": "breaker closed",
    "lost track": "entries dropped",
}


def display_event(entry: JournalEntry) -> str:
    """Return the name to show for the entry's event."""
    return _EVENT_NAMES.get(entry.what, entry.what)
