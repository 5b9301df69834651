"""Tests for the summary of etcd's latency messages."""

import json

import pytest

from tests.fakes.clock import FakeClock
from workers.etcd.latency import LatencyMonitor, parse_duration


@pytest.mark.parametrize(
    ("text", "expected"), [("1.25s", 1.25), ("812.5ms", 0.8125), ("1m2s", 62.0), ("", 0.0)]
)
def test_parse_go_duration(text: str, expected: float):
    assert pytest.approx(expected) == parse_duration(text)


def line(message: str, **fields: str) -> tuple[str, str]:
    return message, json.dumps({"level": "warn", "msg": message, **fields}, separators=(",", ":"))


FSYNC = line("slow fdatasync", took="1.2s", **{"expected-duration": "1s"})
LATE = line(
    "leader failed to send out heartbeat on time; took too long, leader is overloaded likely from"
    " slow disk",
    **{"expected-duration": "200ms", "exceeded-duration": "812.5ms"},
)


def test_no_warning_initially():
    assert "" == LatencyMonitor(FakeClock()).warning


def test_longest_delay_is_logged_once_per_minute():
    clock = FakeClock()
    monitor = LatencyMonitor(clock)
    warnings = []
    for _ in range(70):
        assert monitor.observe(*LATE)
        assert monitor.observe(*FSYNC)
        warnings.append(monitor.take_due_warning())
        clock.advance(seconds=1.0)
    assert 2 == len([warning for warning in warnings if warning])
    assert "up to 1.2 s" in warnings[0]


def test_warning_expires_after_30_seconds():
    clock = FakeClock()
    monitor = LatencyMonitor(clock)
    monitor.observe(*FSYNC)
    clock.advance(seconds=31.0)
    assert "" == monitor.warning


def test_late_heartbeats_are_not_blamed_on_disk():
    monitor = LatencyMonitor(FakeClock())
    monitor.observe(*LATE)
    assert "heartbeats were up to 0.8 s late" in monitor.warning
    assert "the disk is slow:" not in monitor.warning


def test_small_delay_is_ignored():
    monitor = LatencyMonitor(FakeClock())
    assert monitor.observe(LATE[0], LATE[1].replace("812.5ms", "45.2ms"))
    assert "" == monitor.warning


def test_unrelated_line_is_ignored():
    assert not LatencyMonitor(FakeClock()).observe(*line("lost the TCP streaming connection"))
