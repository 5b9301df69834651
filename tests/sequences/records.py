"""Compare the runs that `swarmd explain` reports with the ledger."""

import math
from collections.abc import Collection, Iterator, Sequence
from datetime import datetime
from typing import Final, NamedTuple

from tests.sequences.ledger import Cause, Entry, Kind

_MAX_RECORDS: Final = 20
_NOT_RUN: Final = ("SKIPPED", "MISSED")


class Disruption(NamedTuple):
    """A step that can end a run, prevent its start, or lose its exit status."""

    outcome: str
    start: float
    end: float


class Records:
    def __init__(self, report: dict) -> None:
        service = report["service"]
        self.reason: str = report["state"].get("reason", "")
        self.all: list[dict] = service.get("runs", {}).get("entries", [])
        self._runs = [each for each in self.all if each.get("outcome") not in _NOT_RUN]
        self._since = datetime.fromisoformat(service["meta"]["created_at"]).timestamp()
        if len(self.all) >= _MAX_RECORDS:
            self._since = self.all[0].get("started_at") or self.all[0]["ended_at"]

    def find_errors(
        self,
        entries: Sequence[Entry],
        causes: Sequence[Cause],
        interrupted: Collection[Entry],
        disruptions: Sequence[Disruption],
    ) -> Iterator[str]:
        """Yield the rules that the records violate. The `entries` were read after them."""
        starts = [*(run["started_at"] for run in self._runs), math.inf]
        due = [run["due_at"] for run in self._runs if run.get("cause") == Kind.SCHEDULE.name]
        if any(self._since <= entry.time < starts[0] for entry in entries):
            yield "a run has no record"
        if len(due) != len(set(due)):
            yield "a due time has two runs"
        for run, end in zip(self._runs, starts[1:], strict=True):
            own = [entry for entry in entries if run["started_at"] <= entry.time < end]
            cause = next((each for each in causes if _is_cause(each, run)), None)
            excuses = [
                each.outcome
                for each in disruptions
                if each.start < end and each.end > run["started_at"]
            ]
            if cause is None:
                yield "a run is reported with a wrong cause"
            elif len(own) > 1 + cause.retries:
                yield "a run has more entries than its policy allows"
            elif run.get("outcome", "ACTIVE") not in _outcomes(own, interrupted, excuses):
                yield "a run is reported with a wrong outcome"

    def find_unexplained(self, due_times: Collection[float]) -> list[float]:
        """Return the due times that have neither a finished run nor a reason."""
        ended = {run.get("due_at") for run in self._runs if "outcome" in run}
        gaps = [
            (each["due_at"], each.get("ended_at", 0))
            for each in self.all
            if each.get("outcome") in _NOT_RUN and each.get("reason")
        ]
        return sorted(
            due
            for due in due_times
            if due > self._since
            and due not in ended
            and not any(first <= due <= last for first, last in gaps)
        )


def _is_cause(cause: Cause, run: dict) -> bool:
    if cause.kind.name != run.get("cause"):
        return False
    if cause.kind is Kind.SCHEDULE:
        return cause.start == run["due_at"]
    return cause.start <= run["started_at"] <= cause.end


def _outcomes(
    attempts: Sequence[Entry], interrupted: Collection[Entry], excuses: Sequence[str]
) -> tuple[str, ...]:
    if attempts and attempts[-1] in interrupted:
        return ("INTERRUPTED",)
    if not attempts or attempts[-1].status is None:
        return ("ACTIVE", *excuses)
    return ("FAILED" if attempts[-1].status else "SUCCEEDED", "ACTIVE", *excuses)
