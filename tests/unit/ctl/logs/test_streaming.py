"""Tests for log flags and log output."""

import json
import time

import click
import pytest
from google.protobuf.timestamp_pb2 import Timestamp

from swarmd import api
from swarmd.ctl.logs.printers import JsonPrinter, TextPrinter
from swarmd.ctl.logs.streaming import subscription_options
from swarmd.rules.runtime import task_logs
from swarmd.rules.runtime.log_blocks import MAX_LINE_BYTES
from tests.support.objects.log_lines import ERR, passage

FLAGS = {"follow": False, "tail": "all", "since": None, "until": None, "streams": ()}
NOW = 1_700_000_000.0


@pytest.mark.parametrize(("text", "number"), [("all", 0), ("0", -1), ("1", -2), ("100", -101)])
def test_tail_uses_swarmkit_encoding(text: str, number: int):
    assert number == subscription_options(FLAGS | {"tail": text}).tail


@pytest.mark.parametrize("text", ["", "-1", "1.5", "few"])
def test_invalid_tail_is_rejected(text: str):
    with pytest.raises(click.BadParameter):
        subscription_options(FLAGS | {"tail": text})


def test_streams_are_selected_by_name():
    options = subscription_options(FLAGS | {"streams": ("stderr",)})
    assert [api.LogStream.LOG_STREAM_STDERR] == options.streams


@pytest.fixture
def sydney():
    """A time zone in which NOW is 09:13:20 on November 15, a day later than in UTC."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("TZ", "AEST-10AEDT,M10.1.0,M4.1.0/3")
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize(
    ("text", "utc"),
    [
        ("1700000000.5", "11-14T22:13:20.500"),
        ("2023-11-14T22:13:20Z", "11-14T22:13:20"),
        ("2023-11-14T23:13:20+01:00", "11-14T22:13:20"),
        ("2023-11-14T22:13:20", "11-14T11:13:20"),
        ("2023-07-14 22:13", "07-14T12:13:00"),
        ("2023-11-14", "11-13T13:00:00"),
        ("03:00", "11-14T16:00:00"),
        ("3:00:15", "11-14T16:00:15"),
        ("today", "11-14T13:00:00"),
        ("yesterday", "11-13T13:00:00"),
        ("Yesterday 23:00", "11-14T12:00:00"),
        ("now", "11-14T22:13:20"),
        ("1h30m", "11-14T20:43:20"),
        ("500ms", "11-14T22:13:19.500"),
    ],
)
def test_since_accepts_local_times_and_durations(sydney, monkeypatch, text: str, utc: str):
    monkeypatch.setattr(time, "time", lambda: NOW)
    assert f"2023-{utc}Z" == subscription_options(FLAGS | {"since": text}).since.ToJsonString()


def test_period_includes_both_readings_of_a_repeated_time(sydney):
    options = subscription_options(FLAGS | dict.fromkeys(("since", "until"), "2023-04-02 02:30"))
    assert 3600 == task_logs.get_until(options).seconds - options.since.seconds


def test_since_later_today_is_rejected(sydney, monkeypatch):
    monkeypatch.setattr(time, "time", lambda: NOW)
    with pytest.raises(click.BadParameter, match="use 'yesterday 23:00'"):
        subscription_options(FLAGS | {"since": "23:00"})


@pytest.mark.parametrize("text", ["2023-14-14", "25:00", "3:00 pm", "yesterday noon", "-"])
def test_invalid_since_is_rejected(text: str):
    with pytest.raises(click.BadParameter, match="is not a"):
        subscription_options(FLAGS | {"since": text})


@pytest.mark.parametrize("text", ["1700000000.123456789", "2023-11-14T22:13:20.123456789Z"])
def test_until_keeps_the_precision_of_printed_timestamps(text: str):
    options = subscription_options(FLAGS | {"until": text, "follow": True})
    assert Timestamp(seconds=1_700_000_000, nanos=123_456_789) == task_logs.get_until(options)
    assert not options.follow


def test_until_before_since_is_rejected():
    with pytest.raises(click.BadParameter, match="earlier than --since"):
        subscription_options(FLAGS | {"since": "1h", "until": "2h"})


class TaskIdPrefixes:
    """A prefix formatter that uses only the task ID."""

    async def prepare(self, origins) -> None:
        pass

    def format(self, origin, nanos) -> bytes:
        return origin.task_id.encode() + b": "


async def test_partial_lines_are_prefixed_once_and_not_interleaved(capfdbinary):
    printer = TextPrinter(TaskIdPrefixes())
    parts = (("a", b"be"), ("a", b"gun\n\ncut"), ("b", b"x\ny\n"), ("a", b"end"))
    await printer.show([passage(task, 0, text) for task, text in parts])
    printer.close()
    assert b"a: begun\na: \na: cut\nb: x\nb: y\na: end\n" == capfdbinary.readouterr().out


async def test_partial_line_ends_before_another_task_writes_to_the_other_stream(capfdbinary):
    printer = TextPrinter(TaskIdPrefixes())
    await printer.show([passage("a", 0, b"crash", ERR), passage("b", 0, b"started\n")])
    printer.flush()
    assert (b"b: started\n", b"a: crash\n") == capfdbinary.readouterr()


async def test_merged_streams_of_a_task_do_not_share_a_line(capfdbinary):
    printer = TextPrinter(TaskIdPrefixes(), merges=True)
    await printer.show([passage("a", 0, b"working"), passage("a", 0, b"crash\n", ERR)])
    printer.flush()
    assert capfdbinary.readouterr() == (b"a: working\na: crash\n", b"")


async def test_json_splits_a_long_line_between_characters(capsys):
    data = ("é€😀" * 10_000 + "\n").encode()
    parts = [passage("a", 0, data[:MAX_LINE_BYTES]), passage("a", 0, data[MAX_LINE_BYTES:])]
    await JsonPrinter().show(parts)
    texts = [json.loads(line)["text"] for line in capsys.readouterr().out.splitlines()]
    assert (6, data.decode()) == (len(texts), "".join(texts))
