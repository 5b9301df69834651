"""The lines that `logs --follow` prints after it has reconnected."""

from swarmd import api
from swarmd.ctl.logs.resume import LogPositions

START = 100


def resume(printed: str, replayed: str, tail: int = 0) -> tuple[str, int]:
    """Return the new lines and the start of the new request. A line is TASK@SECONDS."""

    def message(line: str) -> api.LogMessage:
        task, _, seconds = line.partition("@")
        return api.LogMessage(context={"task_id": task}, timestamp={"seconds": int(seconds)})

    options = api.LogSubscriptionOptions(tail=tail)
    positions = LogPositions(options, START * 10**9)
    for line in printed.split():
        positions.record(message(line))
    positions.rewind(options)
    assert 0 == options.tail
    new = [line for line in replayed.split() if not positions.is_replayed(message(line))]
    return " ".join(new), options.since.seconds


def test_lines_with_the_same_timestamp_are_counted():
    assert ("a@2 a@3", 0) == resume("a@1 a@2 a@2", "a@1 a@2 a@2 a@2 a@3")


def test_each_task_has_its_own_position():
    assert ("b@2 c@1", 0) == resume("a@9 b@1", "a@9 b@1 b@2 c@1")


def test_clock_may_go_back_after_the_position():
    assert ("a@6 a@2", 0) == resume("a@5", "a@5 a@6 a@2")


def test_lines_omitted_by_tail_stay_omitted():
    assert ("a@101 b@102", 49) == resume("a@50", "a@49 a@50 a@50 a@101 b@60 b@102", tail=-2)
