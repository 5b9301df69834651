"""The text that users see for runs and journal entries."""

import pytest

from swarmd.api.protos.journal_pb2 import JournalEntry
from swarmd.rules.display import journal, runs
from swarmd.rules.jobs.runs import Run


@pytest.mark.parametrize(
    ("fields", "text"),
    [
        ({"cause": Run.REQUEST}, "started manually"),
        (
            {"cause": Run.SCHEDULE, "overlaps": True},
            "started on schedule; it is still active at its next due time",
        ),
        ({"outcome": Run.SUCCEEDED}, "completed after 3s"),
        ({"outcome": Run.FAILED, "reason": "exit code 1"}, "failed after 3s: exit code 1"),
        ({"outcome": Run.CANCELLED}, "was cancelled after 3s"),
        ({"outcome": Run.UNKNOWN}, "has an unknown outcome"),
        ({"outcome": Run.MISSED, "reason": "no leader"}, "was missed: no leader"),
    ],
)
def test_run(fields, text):
    assert text == runs.describe(Run(started_at=10, ended_at=13, **fields))


@pytest.mark.parametrize(("what", "displayed"), [("held", "breaker opened"), ("joined", "joined")])
def test_journal_entry(what, displayed):
    assert displayed == journal.display_event(JournalEntry(what=what))
