"""The ledger's rules reject what they should. No release has the faults of the records."""

from contextlib import nullcontext

import pytest

from tests.sequences.ledger import Accounts, Cause, Entry, Kind
from tests.sequences.model import ViolationError
from tests.sequences.records import Disruption, Records

RUN = {"cause": "SCHEDULE", "due_at": 10, "started_at": 10.1, "outcome": "SUCCEEDED"}


def entries(*statuses):
    return [Entry("job", "v1", 11 + index, status) for index, status in enumerate(statuses)]


def due(*times, retries=0):
    return [Cause(Kind.SCHEDULE, time, {"v1"}, retries) for time in times]


def check(causes, ledger):
    accounts = Accounts()
    accounts.causes["job"] = causes
    accounts.check(ledger, kills_jobs=False)


def report(*records):
    service = {"meta": {"created_at": "1970-01-01T00:00:01Z"}, "runs": {"entries": records}}
    return Records({"service": service, "state": {}})


def test_failures_are_retried_up_to_the_limit():
    check(due(10, retries=2), entries(1, 1, 1))


@pytest.mark.parametrize(
    ("causes", "statuses", "rule"),
    [
        (due(20), [0], "without a cause"),
        (due(0, 10), [0, 0], "more often"),
        (due(10), [1, 0], "more often"),
        (due(10, retries=2), [1, 1, 1, 1], "more often"),
        (due(10, retries=2), [0, 0], "more often"),
        (due(10, retries=2), [None, 0], "interrupted run was repeated"),
    ],
)
def test_entry_is_rejected(causes, statuses, rule):
    with pytest.raises(ViolationError, match=rule):
        check(causes, entries(*statuses))


@pytest.mark.parametrize(
    ("records", "statuses", "rule"),
    [
        ([], [0], "a run has no record"),
        ([RUN], [], "a run is reported with a wrong outcome"),
        ([RUN], [1], "a run is reported with a wrong outcome"),
        ([RUN | {"outcome": "INTERRUPTED"}], [None], "a run is reported with a wrong outcome"),
        ([RUN | {"cause": "REQUEST"}], [0], "a run is reported with a wrong cause"),
        ([RUN], [1, 0], "a run has more entries than its policy allows"),
        ([RUN, RUN | {"started_at": 12}], [0, 0], "a due time has two runs"),
    ],
)
def test_record_is_rejected(records, statuses, rule):
    assert list(report(*records).find_errors(entries(*statuses), due(10), [], [])) == [rule]


@pytest.mark.parametrize(("start", "is_valid"), [(19, False), (21, True)])
def test_renamed_job_waits_for_the_next_due_time(start, is_valid):
    accounts = Accounts()
    accounts.causes |= {"tally": due(10), "report": due(10, 20)}
    ledger = [Entry("tally", "v1", 11, 0), Entry("report", "v1", start, 0)]
    with nullcontext() if is_valid else pytest.raises(ViolationError, match="both of its names"):
        accounts.check(ledger, kills_jobs=False)


def test_fault_excuses_a_run_without_an_entry():
    records, faults = report(RUN | {"outcome": "INTERRUPTED"}), [Disruption("INTERRUPTED", 9, 15)]
    assert not list(records.find_errors([], due(10), [], faults))


def test_due_time_needs_a_run_or_a_reason():
    gap = {"outcome": "MISSED", "due_at": 20, "ended_at": 35, "reason": "swarmd was not running"}
    silent = {"outcome": "SKIPPED", "due_at": 40, "ended_at": 45}
    assert report(RUN, gap, silent).find_unexplained([10, 20, 30, 40, 50]) == [40, 50]
