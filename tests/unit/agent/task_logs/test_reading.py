"""Seeded comparisons of log seeking and merging with a plain filter and sort."""

import math
from functools import partial
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.rules.runtime import task_logs
from swarmd.rules.runtime.log_blocks import Origin
from tests.fakes.clock import FakeClock
from tests.support.objects.log_lines import single_lines
from workers.agent.executors.supervisor import log_files, output
from workers.agent.task_logs import merge
from workers.agent.task_logs.archive import LogWriter


@pytest.mark.parametrize("seed", range(25))
async def test_range_and_tail_match_a_scan(tmp_path: Path, seed: int, monkeypatch):
    monkeypatch.setattr(log_files, "READ_BYTES", 64)
    rng = Random(seed)
    lines = [(float(time), b"x" * rng.randrange(30) + b"\n") for time in range(1, 60)]
    file_bytes = rng.choice([100, 400, 1 << 20])
    with (
        LogWriter(tmp_path / "stdout.log", file_bytes, 99) as stdout,
        LogWriter(tmp_path / "stderr.log", file_bytes, 99) as stderr,
    ):
        for time, data in lines:
            rng.choice([stdout, stderr]).write(data, time)
    for _ in range(8):
        since, until = rng.choice([0, rng.randrange(65)]), rng.choice([math.inf, rng.randrange(65)])
        count = rng.choice([None, rng.randrange(5), rng.randrange(70)])
        options = api.LogSubscriptionOptions(
            since=times.timestamp(since), tail=0 if count is None else -count - 1
        )
        if until != math.inf:
            task_logs.set_until(options, times.timestamp(until))
        expected = [line for line in lines if since <= line[0] <= until]
        expected = expected if count is None else expected[max(0, len(expected) - count) :]
        found = [
            (line.timestamp.seconds, line.data)
            async for line in single_lines(output.read(tmp_path, Origin(), options, FakeClock()))
        ]
        assert expected == found


async def test_tail_reads_only_the_end(tmp_path: Path):
    with (tmp_path / "stdout.log").open("wb") as file:
        file.seek(1 << 36)  # A hole that is too large to scan.
        file.write(b"\nlast\n")
    lines = output.read(tmp_path, Origin(), api.LogSubscriptionOptions(tail=-2), FakeClock())
    assert [b"last\n"] == [line.data async for line in lines]
    (tmp_path / "stdout.log").unlink()


class Sources:
    """Sources that record how many of them are open at once."""

    def __init__(self) -> None:
        self.open = self.peak = 0

    def build(self, seconds: list[int], size: int = 1) -> merge.Source:
        return merge.Source(seconds[0], partial(self._messages, seconds, size))

    async def _messages(self, seconds: list[int], size: int) -> merge.Messages:
        self.open += 1
        self.peak = max(self.peak, self.open)
        try:
            for second in seconds:
                yield api.LogMessage(timestamp=times.timestamp(second), data=b"\n" * size)
        finally:
            self.open -= 1


@pytest.mark.parametrize("seed", range(10))
async def test_merge_is_sorted(seed: int):
    rng, sources = Random(seed), Sources()
    tasks = [sorted(rng.sample(range(1000), rng.randint(1, 9))) for _ in range(60)]
    merged = merge.merge(sources.build(seconds, rng.choice([1, 20_000])) for seconds in tasks)
    expected = sorted(second for seconds in tasks for second in seconds)
    assert expected == [message.timestamp.seconds async for message in merged]


async def test_merge_limits_and_closes_its_sources(monkeypatch):
    monkeypatch.setattr(merge, "MAX_OPEN_SOURCES", 3)
    sources = Sources()
    tasks = [sources.build([1, 2, 3], 40_000) for _ in range(10)]
    assert 30 == len([message async for message in merge.merge(tasks)])
    assert 3 == sources.peak
    merged = merge.merge(tasks)
    await anext(merged)
    await merged.aclose()
    assert 0 == sources.open
