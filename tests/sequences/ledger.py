"""The ledger to which each job appends when it starts and exits, and the rules for its entries.

The file is outside the disks that lose power. The causes come from the steps and the clock, so the
rules need no report of the product.
"""

import enum
import math
from collections import defaultdict
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from pathlib import Path
from typing import Final, NamedTuple

from tests.sequences.model import PERIOD_SECONDS, RENAMED, ViolationError

FILE: Final = "ledger"
# A shell that a signal ends does not run this trap.
APPEND: Final = (
    f"echo start $NAME $RELEASE $(date +%s.%N) >>{FILE}; trap 'echo exit $NAME $? >>{FILE}' EXIT"
)


class Kind(enum.Enum):
    SCHEDULE = enum.auto()
    REQUEST = enum.auto()
    DEPLOYMENT = enum.auto()
    BOOT = enum.auto()


class Entry(NamedTuple):
    job: str
    release: str
    time: float
    status: int | None = None
    """None while it runs, and if a signal or a power cut has ended it."""


@dataclass
class Cause:
    """A reason for one run."""

    kind: Kind
    start: float
    releases: Collection[str]
    retries: int = 0
    end: float = math.inf
    attempts: int = 0


def read(directory: Path) -> list[Entry]:
    path, entries, newest = directory / FILE, [], {}
    for line in path.read_text().split("\n")[:-1] if path.exists() else ():
        match line.split():
            case "start", job, release, time:
                newest[job] = len(entries)
                entries.append(Entry(job, release, float(time)))
            case "exit", job, status:
                entries[newest[job]] = entries[newest[job]]._replace(status=int(status))
            case _:
                raise ValueError(f"invalid line in the ledger: {line!r}")
    return entries


def due_times(start: float, end: float) -> range:
    """Return the times of the frequent schedule after `start`, up to and including `end`."""
    first = (math.floor(start) // PERIOD_SECONDS + 1) * PERIOD_SECONDS
    return range(first, math.floor(end) + 1, PERIOD_SECONDS)


def describe(entries: Iterable[Entry]) -> str:
    return "\n".join(
        f"{job} {release} started at {time:.2f}, exit status {status}"
        for job, release, time, status in entries
    )


class Accounts:
    """Assigns each entry to a cause."""

    def __init__(self) -> None:
        self.causes: dict[str, list[Cause]] = defaultdict(list)
        self._current: dict[str, Cause] = {}
        self._checked = 0

    def close(self, now: float) -> None:
        """End the causes that last as long as their step."""
        for causes in self.causes.values():
            for cause in causes:
                cause.end = min(cause.end, now)

    def has_failed_deployment(self, entry: Entry) -> bool:
        """Return whether a job's newest entry is a failure of a run that a deployment caused."""
        cause = self._current.get(entry.job)
        return bool(entry.status) and cause is not None and cause.kind is Kind.DEPLOYMENT

    def check(self, entries: list[Entry], *, kills_jobs: bool) -> None:
        """Judge the new entries. If the step `kills_jobs`, a run can fail without an exit."""
        for index in range(self._checked, len(entries)):
            entry = entries[index]
            earlier = [each for each in entries[:index] if each.job == entry.job]
            status = earlier[-1].status if earlier else 0
            cause = self._find(entry, follows_failure=kills_jobs if status is None else status != 0)
            if cause is None:
                rule = self._name_violation(entry, status)
                raise ViolationError(f"{rule}\n{describe([*earlier[-3:], entry])}")
            renamed = [each for each in entries[:index] if each.job == RENAMED.get(entry.job)]
            if renamed and not due_times(renamed[-1].time, entry.time):
                rule = "a job ran under both of its names"
                raise ViolationError(f"{rule}\n{describe([renamed[-1], entry])}")
            cause.attempts += 1
            self._current[entry.job] = cause
            self._checked = index + 1

    def _find(self, entry: Entry, *, follows_failure: bool) -> Cause | None:
        current = self._current.get(entry.job)
        causes = [cause for cause in self.causes[entry.job] if entry.release in cause.releases]
        if follows_failure and current in causes and current.attempts <= current.retries:
            return current
        due = [each for each in causes if each.kind is Kind.SCHEDULE and each.start <= entry.time]
        # A late run stands for all due times that have passed.
        others = (each for each in causes if each.kind is not Kind.SCHEDULE)
        possible = [*due[-1:], *(each for each in others if each.start <= entry.time <= each.end)]
        return next((cause for cause in possible if not cause.attempts), None)

    def _name_violation(self, entry: Entry, previous_status: int | None) -> str:
        current = self._current.get(entry.job)
        if current is None or entry.time > current.end or entry.release not in current.releases:
            return "a job ran without a cause"
        if previous_status is None:
            return "an interrupted run was repeated"
        return "a job ran more often than its policy allows"
