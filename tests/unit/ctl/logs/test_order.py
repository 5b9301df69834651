"""Tests for sorting log messages from multiple tasks."""

from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.ctl.logs.order import LogSorter


def message(task: str, seconds: int, data: bytes) -> api.LogMessage:
    entry = api.LogMessage(context=api.LogContext(task_id=task), data=data)
    entry.timestamp.seconds = seconds
    return entry


def sort_messages(messages: list[api.LogMessage], window: int = 10_000) -> list[bytes]:
    sorter = LogSorter(window)
    output = [ready for entry in messages for ready in sorter.add(entry)]
    return [entry.data for entry in [*output, *sorter.drain()]]


def test_lines_are_sorted_by_timestamp():
    a = [message("a", seconds, b"a%d\n" % seconds) for seconds in (1, 3, 5)]
    b = [message("b", seconds, b"b%d\n" % seconds) for seconds in (2, 4)]
    assert [b"a1\n", b"b2\n", b"a3\n", b"b4\n", b"a5\n"] == sort_messages([*a, *b])
    assert [b"a1\n", b"a3\n", b"a5\n", b"b2\n", b"b4\n"] == sort_messages([*a, *b], -1)


def test_line_fragments_stay_together():
    fragments = [message("a", 1, b"half, "), message("a", 3, b"and half\n")]
    assert [b"half, ", b"and half\n", b"b\n"] == sort_messages(
        [*fragments, message("b", 2, b"b\n")]
    )


LINES = st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 9), st.booleans()), max_size=30)


@given(LINES, st.integers(-1, 3000))
def test_all_messages_are_kept_in_per_task_order(lines: list[tuple[str, int, bool]], window: int):
    messages = [
        message(task, seconds, f"{task}{number}{'' if partial else chr(10)}".encode())
        for number, (task, seconds, partial) in enumerate(lines)
    ]
    output = sort_messages(messages, window)
    for task in "abc":
        expected = [entry.data for entry in messages if entry.context.task_id == task]
        assert expected == [data for data in output if data.startswith(task.encode())]


def test_empty_lines_fill_the_window():
    sorter = LogSorter(10_000)
    released = [ready for _ in range(1000) for ready in sorter.add(message("a", 1, b"\n"))]
    assert len(released) > 950


def test_buffered_line_does_not_refer_to_its_response():
    response, sorter = api.SubscribeLogsMessage(messages=[message("a", 1, b"a\n")]), LogSorter()
    assert not list(sorter.add(response.messages[0]))
    response.messages[0].data = b"changed"
    assert [message("a", 1, b"a\n")] == list(sorter.drain())
