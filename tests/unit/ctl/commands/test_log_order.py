"""The lines of many tasks, by time."""

from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.ctl.commands.service.log_order import NO_BUFFERING, LogSorter


def message(task: str, at: int, data: bytes) -> api.LogMessage:
    one = api.LogMessage(context=api.LogContext(task_id=task), data=data)
    one.timestamp.seconds = at
    return one


def ordered(found: list[api.LogMessage], window: int = 1000) -> list[bytes]:
    order = LogSorter(window)
    shown = [ready for one in found for ready in order.add(one)]
    return [one.data for one in [*shown, *order.drain()]]


def test_lines_of_two_tasks_are_shown_by_time():
    a = [message("a", at, b"a%d\n" % at) for at in (1, 3, 5)]
    b = [message("b", at, b"b%d\n" % at) for at in (2, 4)]
    assert [b"a1\n", b"b2\n", b"a3\n", b"b4\n", b"a5\n"] == ordered([*a, *b])
    assert [b"a1\n", b"a3\n", b"a5\n", b"b2\n", b"b4\n"] == ordered([*a, *b], NO_BUFFERING)


def test_a_line_that_comes_in_pieces_stays_whole():
    pieces = [message("a", 1, b"half, "), message("a", 3, b"and half\n")]
    assert [b"half, ", b"and half\n", b"b\n"] == ordered([*pieces, message("b", 2, b"b\n")])


LINES = st.lists(st.tuples(st.sampled_from("abc"), st.integers(0, 9), st.booleans()), max_size=30)


@given(LINES, st.integers(-1, 40))
def test_nothing_is_lost_and_each_task_keeps_its_order(
    lines: list[tuple[str, int, bool]], window: int
):
    found = [
        message(task, at, f"{task}{number}{'' if cut else chr(10)}".encode())
        for number, (task, at, cut) in enumerate(lines)
    ]
    shown = ordered(found, window)
    for task in "abc":
        own = [one.data for one in found if one.context.task_id == task]
        assert own == [data for data in shown if data.startswith(task.encode())]
