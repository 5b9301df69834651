"""The lines that `logs --follow` prints after it has reconnected."""

from swarmd import api
from swarmd.rules.runtime.log_positions import LogPositions
from tests.support.objects.log_lines import passage

START = 100


def resume(printed: str, replayed: str, tail: int = 0) -> tuple[str, int]:
    """Return the new lines and the start of the new request. A line is TASK@SECONDS."""

    def parse(lines: str):
        parts = [(line, *line.split("@")) for line in lines.split()]
        return [passage(task, int(seconds), f"{line} ".encode()) for line, task, seconds in parts]

    options = api.LogSubscriptionOptions(tail=tail)
    positions = LogPositions(options, START * 10**9)
    positions.record(parse(printed))
    positions.rewind(options)
    assert 0 == options.tail
    new = b"".join(item.data for item in positions.omit_replayed(parse(replayed)))
    return new.decode().strip(), options.since.seconds


def test_passage_is_continued_however_it_was_divided():
    options = api.LogSubscriptionOptions()
    positions = LogPositions(options, 0)
    positions.record([passage("a", 1, b"1\n"), passage("a", 1, b"2\n")])
    positions.rewind(options)
    assert [passage("a", 1, b"3\n")] == positions.omit_replayed([passage("a", 1, b"1\n2\n3\n")])


def test_lines_with_the_same_timestamp_are_counted():
    assert ("a@2 a@3", 0) == resume("a@1 a@2 a@2", "a@1 a@2 a@2 a@2 a@3")


def test_each_task_has_its_own_position():
    assert ("b@2 c@1", 0) == resume("a@9 b@1", "a@9 b@1 b@2 c@1")


def test_clock_may_go_back_after_the_position():
    assert ("a@6 a@2", 0) == resume("a@5", "a@5 a@6 a@2")


def test_lines_omitted_by_tail_stay_omitted():
    assert ("a@101 b@102", 49) == resume("a@50", "a@49 a@50 a@50 a@101 b@60 b@102", tail=-2)
