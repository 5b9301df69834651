"""Cron expressions, time zones and daylight saving changes."""

from datetime import UTC, datetime
from itertools import pairwise, product
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd.rules.jobs import calendars

BERLIN = ZoneInfo("Europe/Berlin")


def timestamp(text, zone=UTC):
    return datetime.fromisoformat(text).replace(tzinfo=zone).timestamp()


def next_runs(text, after, count, zone=UTC):
    """Return the next `count` run times, formatted in the given time zone."""
    next_after, result, current = calendars.read(text, zone), [], timestamp(after, zone)
    for _ in range(count):
        current = next_after(current)
        result.append(f"{datetime.fromtimestamp(current, zone):%Y-%m-%d %H:%M:%S%z}")
    return result


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("30 3 * * *", "2026-05-02 03:30:00+0000"),
        ("*/15 * * * *", "2026-05-01 12:15:00+0000"),
        ("10 */15 * * * *", "2026-05-01 12:00:10+0000"),
        ("0 9 * * mon-fri", "2026-05-04 09:00:00+0000"),
        ("0 0 ? * 7", "2026-05-03 00:00:00+0000"),
        ("0 0 L * *", "2026-05-31 00:00:00+0000"),
        ("0 0 29 2 *", "2028-02-29 00:00:00+0000"),
        ("@hourly", "2026-05-01 13:00:00+0000"),
        ("@daily", "2026-05-02 00:00:00+0000"),
        ("@weekly", "2026-05-03 00:00:00+0000"),
        ("@monthly", "2026-06-01 00:00:00+0000"),
        ("@Yearly", "2027-01-01 00:00:00+0000"),
        ("@every 1h30m", "2026-05-01 13:30:00+0000"),
        ("CRON_TZ=Asia/Tokyo 0 6 * * *", "2026-05-01 21:00:00+0000"),
        ("  TZ=Asia/Tokyo   0 6 * * * ", "2026-05-01 21:00:00+0000"),
    ],
)
def test_next_run_time(text, expected):
    assert [expected] == next_runs(text, "2026-05-01 12:00", 1)


def test_day_of_month_or_weekday_matches():
    result = next_runs("0 0 13 * fri", "2026-05-01 12:00", 3)
    assert ["05-08", "05-13", "05-15"] == [run[5:10] for run in result]


def test_time_skipped_by_dst_runs_immediately():
    assert ["2026-03-29 03:00:00+0200", "2026-03-30 02:30:00+0200"] == next_runs(
        "30 2 * * *", "2026-03-28 12:00", 2, BERLIN
    )


def test_time_repeated_by_dst_runs_once():
    assert ["2026-10-25 02:30:00+0200", "2026-10-26 02:30:00+0100"] == next_runs(
        "30 2 * * *", "2026-10-24 12:00", 2, BERLIN
    )


def test_repeated_hour_does_not_return_a_past_time():
    second = datetime(2026, 10, 25, 2, 10, tzinfo=BERLIN, fold=1).timestamp()
    result = datetime.fromtimestamp(calendars.read("30 2 * * *", BERLIN)(second), BERLIN)
    assert "2026-10-26 02:30:00+01:00" == str(result)


def test_frequent_job_keeps_its_interval_across_dst():
    for night in ("2026-03-29 01:00", "2026-10-25 01:00"):
        next_after, current = calendars.read("*/20 * * * *", BERLIN), timestamp(night, BERLIN)
        times = [current := next_after(current) for _ in range(12)]
        assert {1200} == {later - earlier for earlier, later in pairwise(times)}


@given(st.floats(timestamp("2020-01-01"), timestamp("2040-01-01")))
def test_next_run_is_always_in_the_future(current):
    for text in ("30 2 * * *", "0 */2 * * *", "*/7 * * * * *", "@weekly", "@every 90s"):
        assert calendars.read(text, BERLIN)(current) > current


@pytest.mark.parametrize(
    ("text", "reason"),
    [
        ("", "expected five or six fields, got 0"),
        ("* * * *", "expected five or six fields, got 4"),
        ("61 * * * *", "bad minute"),
        ("0 3 30 2 *", "bad day-of-month, or the day does not exist in these months"),
        ("0 3 * * mo", "bad day-of-week"),
        ("@reboot", "unknown schedule @reboot"),
        ("@every", "not a duration"),
        ("@every 1d", "the longest unit is h"),
        ("@every 10ms", "must be at least 1s"),
        ("@every -5m", "must be at least 1s"),
        ("TZ=Mars/Olympus 0 3 * * *", "unknown time zone 'Mars/Olympus': .* Europe/Berlin"),
        ("TZ=../../etc/passwd 0 3 * * *", "unknown time zone"),
        ("TZ=Europe 0 3 * * *", "unknown time zone"),
    ],
)
def test_invalid_expression_is_rejected(text, reason):
    with pytest.raises(ValueError, match=reason):
        calendars.read(text)


def test_impossible_date_has_no_next_run():
    # The last Monday of a month is never its 20th.
    assert calendars.read("0 0 */20 * 1L")(timestamp("2026-05-01")) is None


CHANGES = [
    ("Europe/Berlin", "2027-03-28"),
    ("Europe/Berlin", "2027-10-31"),
    ("America/Santiago", "2027-09-05"),  # at midnight
    ("America/Santiago", "2027-04-03"),
    ("Australia/Lord_Howe", "2027-10-03"),  # by half an hour
    ("Australia/Lord_Howe", "2027-04-04"),
]


@pytest.mark.parametrize(("name", "day"), CHANGES)
@pytest.mark.parametrize("seconds", ["", "0", "45", "10,40", "*/30"])
def test_fixed_time_runs_once_on_the_day_of_a_change(name, day, seconds):
    zone = ZoneInfo(name)
    for hour, minute in product((0, 1, 2, 3, 23), (0, 15, 45, 59)):
        text, start = f"CRON_TZ={name} {seconds} {minute} {hour} * * *", timestamp(day, zone) - 1
        next_after, runs = calendars.read(text), []
        while datetime.fromtimestamp(start := next_after(start), zone).date().isoformat() == day:
            runs.append(start)
        assert (2 if seconds in ("10,40", "*/30") else 1) == len(runs), text


def test_seconds_keep_their_place_in_a_time_that_is_skipped_or_repeated():
    berlin = ZoneInfo("Europe/Berlin")
    assert ["2027-03-28 03:00:20+0200"] == next_runs("20 30 2 * * *", "2027-03-28", 1, berlin)
    assert ["2027-10-31 02:30:20+0200", "2027-11-01 02:30:20+0100"] == next_runs(
        "20 30 2 * * *", "2027-10-31", 2, berlin
    )


@pytest.mark.parametrize("day", ["2027-03-28", "2027-10-31"])
def test_interval_of_seconds_continues_across_a_change(day):
    next_after = calendars.read("CRON_TZ=Europe/Berlin */20 * * * * *")
    start = timestamp(f"{day} 00:00")
    assert all(now + 20 == next_after(now) for now in range(int(start), int(start) + 7200, 20))
