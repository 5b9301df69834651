"""The order of the output of several tasks, and the last lines of each replica."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.rules.runtime import log_order
from swarmd.rules.runtime.log_order import LogSorter, ReplicaTails
from swarmd.rules.runtime.task_logs import SLOT_ATTRIBUTE
from tests.support.objects.log_lines import passage

NOW = 1000


def output(buffer, passages) -> list[bytes]:
    released = [ready for item in passages for ready in buffer.add([item])]
    return [item.data for item in [*released, *buffer.drain()]]


def test_lines_are_sorted_by_timestamp():
    a = [passage("a", seconds, b"a%d\n" % seconds) for seconds in (1, 3, 5)]
    b = [passage("b", seconds, b"b%d\n" % seconds) for seconds in (2, 4)]
    assert [b"a1\n", b"b2\n", b"a3\n", b"b4\n", b"a5\n"] == output(LogSorter(), [*a, *b])
    assert [b"a1\n", b"a3\n", b"a5\n", b"b2\n", b"b4\n"] == output(LogSorter(0), [*a, *b])


def test_line_fragments_stay_together():
    parts = [passage("a", 1, b"half, "), passage("a", 3, b"and half\n"), passage("b", 2, b"b\n")]
    assert [b"half, ", b"and half\n", b"b\n"] == output(LogSorter(), parts)


LINES = st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 9), st.booleans()), max_size=30)


@given(LINES, st.integers(0, 3000))
def test_all_passages_are_kept_in_per_task_order(lines: list[tuple[str, int, bool]], window: int):
    passages = [
        passage(task, seconds, f"{task}{number}{'' if partial else chr(10)}".encode())
        for number, (task, seconds, partial) in enumerate(lines)
    ]
    printed = output(LogSorter(window), passages)
    for task in "abc":
        expected = [item.data for item in passages if item.origin.task_id == task]
        assert expected == [data for data in printed if data.startswith(task.encode())]


def test_empty_lines_fill_the_window():
    sorter = LogSorter(10_000)
    released = [ready for _ in range(1000) for ready in sorter.add([passage("a", 1, b"\n")])]
    assert len(released) > 930


def run(task_id, *, slot=1, ended=0, index=0):
    state = api.TaskState.FAILED if ended else api.TaskState.RUNNING
    status = api.TaskStatus(state=state, timestamp={"seconds": ended})
    return api.Task(id=task_id, slot=slot, status=status, meta={"version": {"index": index}})


def tail(count, tasks, passages) -> bytes:
    return b"".join(output(ReplicaTails(count, tasks, lambda: NOW), passages))


@pytest.mark.parametrize(
    ("count", "expected"),
    [
        (1, b"kept\nunfinished"),
        (2, b"kept\nlong line\nunfinished"),
        (3, b"kept\nb\nlong line\nunfinished"),
        (5, b"removed\nkept\na\nb\nlong line\nunfinished"),
    ],
)
def test_earlier_runs_count_towards_their_replica(count, expected):
    tasks = [run("old", ended=5), run("new"), run("two", slot=2)]
    backlog = [
        passage("gone", 1, b"removed\n", attributes=((SLOT_ATTRIBUTE, "1"),)),
        passage("two", 2, b"kept\n"),
        passage("old", 3, b"a\nb\nlong "),
        passage("old", 4, b"line\n"),
        passage("new", 6, b"unfinished"),
    ]
    assert expected == tail(count, tasks, backlog)


def test_tail_is_exact_and_bounded_if_the_runs_overflow_the_window(monkeypatch):
    monkeypatch.setattr(log_order, "WINDOW_BYTES", 2000)
    tails = ReplicaTails(3, [run(str(number), ended=NOW) for number in range(100)], lambda: NOW)
    for number in range(100):
        assert [] == tails.add([passage(str(number), number, b"%d\n" % number * 2)])
        assert len(tails._passages) < 10
    assert [b"98\n", b"99\n99\n"] == [item.data for item in tails.drain()]


@pytest.mark.parametrize("latest_ended", [0, 600])
@pytest.mark.parametrize(
    ("written", "ended"), [(900, 400), (2000, 2000)], ids=["while running", "while stopped"]
)
def test_latest_run_is_last_after_the_clock_was_set_back(written, ended, latest_ended):
    tasks = [run("old", ended=ended, index=1), run("new", ended=latest_ended, index=2)]
    backlog = [passage("old", written, b"1\n2\n"), passage("new", 500, b"3\n")]
    assert b"2\n3\n" == tail(2, tasks, backlog)


def test_overlapping_runs_stay_in_time_order():
    backlog = [passage("new", 500, b"started\n"), passage("old", 501, b"stopping\n")]
    assert b"stopping\n" == tail(1, [run("old", ended=502), run("new")], backlog)
