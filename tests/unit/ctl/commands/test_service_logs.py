"""Tests for log flags and log output."""

import click
import pytest
from google.protobuf.timestamp_pb2 import Timestamp

from swarmd import api
from swarmd.api.runtime import task_logs
from swarmd.ctl.commands.service import logs
from swarmd.ctl.commands.service.logs import TextPrinter, subscription_options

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


@pytest.mark.parametrize(
    ("text", "seconds"),
    [
        ("1700000000.5", 1_700_000_000.5),
        ("2023-11-14T22:13:20Z", NOW),
        ("2023-11-14T23:13:20+01:00", NOW),
        ("2023-11-14T22:13:20", NOW),
        ("2023-11-14", 1_699_920_000.0),
        ("1h30m", NOW - 5400),
        ("500ms", NOW - 0.5),
    ],
)
def test_since_accepts_timestamps_and_durations(text: str, seconds: float):
    timestamp: Timestamp = logs._parse_time(text, NOW, "--since")
    assert seconds == pytest.approx(timestamp.ToNanoseconds() / 1e9)


@pytest.mark.parametrize("text", ["2023-14-14", "yesterday", "-"])
def test_invalid_since_is_rejected(text: str):
    with pytest.raises(click.BadParameter, match="is not a"):
        logs._parse_time(text, NOW, "--since")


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

    async def format(self, message: api.LogMessage) -> bytes:
        return message.context.task_id.encode() + b": "


async def test_partial_lines_are_prefixed_once_and_not_interleaved(capfdbinary):
    printer = TextPrinter(TaskIdPrefixes())
    for task, text in (("a", b"be"), ("a", b"gun\n"), ("a", b"cut"), ("b", b"x\n"), ("a", b"end")):
        await printer.show(api.LogMessage(context=api.LogContext(task_id=task), data=text))
    printer.close()
    assert b"a: begun\na: cut\nb: x\na: end\n" == capfdbinary.readouterr().out


async def test_partial_line_ends_before_another_task_writes_to_the_other_stream(capfdbinary):
    printer, stderr = TextPrinter(TaskIdPrefixes()), api.LogStream.LOG_STREAM_STDERR
    await printer.show(api.LogMessage(context={"task_id": "a"}, data=b"crash", stream=stderr))
    await printer.show(api.LogMessage(context={"task_id": "b"}, data=b"started\n"))
    printer.flush()
    assert (b"b: started\n", b"a: crash\n") == capfdbinary.readouterr()
