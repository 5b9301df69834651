"""The text that users see for stored run messages and journal entries."""

import pytest

from swarmd.api.protos.journal_pb2 import JournalEntry
from swarmd.rules.display import journal
from swarmd.rules.jobs import runs


@pytest.mark.parametrize(
    ("stored", "displayed"),
    [
        ("no run yet: it waits for its schedule", "waiting for the first scheduled run"),
        (
            "run 2 began by command; the next one begins when it ends",
            "run 2 started manually; the next run is queued",
        ),
        (
            "run 2 began by its schedule; what is due meanwhile is skipped",
            "run 2 started on schedule; overlapping runs are skipped",
        ),
        ("run 2 failed after 1s: began by command", "run 2 failed after 1s: began by command"),
    ],
)
def test_run_message(stored: str, displayed: str):
    assert displayed == runs.display_message(stored)


@pytest.mark.parametrize(
    ("entry", "displayed"),
    [
        (JournalEntry(what="run", why="1 began by command"), ("run", "1 started manually")),
        (JournalEntry(what="held", why="exit code 3"), ("breaker opened", "exit code 3")),
        (JournalEntry(what="joined"), ("joined", "")),
    ],
)
def test_journal_entry(entry: JournalEntry, displayed: tuple[str, str]):
    assert displayed == (journal.display_event(entry), journal.display_reason(entry))
