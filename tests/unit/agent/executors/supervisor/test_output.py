"""Tests for reading rotated log files and their timestamp indexes."""

import asyncio
import os
from contextlib import AsyncExitStack, aclosing
from pathlib import Path
from typing import NamedTuple

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.rules.runtime.log_blocks import Origin
from tests.fakes.clock import START, FakeClock
from tests.support.objects.log_lines import single_lines
from workers.agent.executors.supervisor import line_times, log_files, output
from workers.agent.executors.supervisor.rotating_log import RotatingLog

OUT, ERR = api.LogStream.LOG_STREAM_STDOUT, api.LogStream.LOG_STREAM_STDERR


class Line(NamedTuple):
    stream: int
    time: float
    data: bytes


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    files = {
        "stdout.log.2": "1\n2",
        "stdout.log.1": "\n3\n",
        "stdout.log": "4\n",
        "stderr.log": "e",
    }
    for age, (name, text) in enumerate(files.items()):
        (tmp_path / name).write_text(text)
        os.utime(tmp_path / name, (START + age, START + age))
    return tmp_path


async def has_exited() -> bool:
    return True


async def read(directory: Path, **options: object) -> list[Line]:
    subscription = api.LogSubscriptionOptions(**options)
    lines = single_lines(output.read(directory, Origin(), subscription, FakeClock(), has_exited))
    return [Line(item.stream, times.seconds(item.timestamp), item.data) async for item in lines]


async def test_lines_span_rotated_files_oldest_first(directory: Path) -> None:
    lines = await read(directory, streams=[OUT])
    assert [b"1\n", b"2\n", b"3\n", b"4\n"] == [line.data for line in lines]


async def test_time_falls_back_to_mtime_without_an_index(directory: Path) -> None:
    assert [START, START + 1, START + 1, START + 2] == [
        line.time for line in await read(directory, streams=[OUT])
    ]


@pytest.mark.parametrize(
    ("tail", "expected"),
    [(0, "1234"), (1, "234"), (9, ""), (-1, ""), (-2, "4"), (-3, "34"), (-99, "1234")],
)
async def test_tail_matches_swarmkit(directory: Path, tail: int, expected: str) -> None:
    lines = await read(directory, streams=[OUT], tail=tail)
    assert expected == "".join(line.data.decode().strip() for line in lines)


async def test_since_skips_older_files(directory: Path) -> None:
    lines = await read(directory, streams=[OUT], since=times.timestamp(START + 2))
    assert [b"4\n"] == [line.data for line in lines]


def write_log(file: Path, *chunks: tuple[float, str], backups: int = 1, size: int = 10) -> None:
    """Write (time, text) chunks as the plugin does."""
    log = RotatingLog(str(file), size, backups, pytest.fail, indexed=True)
    for now, text in chunks:
        log.write(text.encode(), now)
    log.close()


async def test_index_provides_line_times(tmp_path: Path) -> None:
    chunks = [(10.0, "1\n2\n"), (11.5, "3"), (12.0, "3\n4\n"), (13.0, "5\n"), (14.0, "6\n")]
    write_log(tmp_path / "stdout.log", *chunks, size=60)  # with three entries of the index
    assert (tmp_path / "stdout.log.1.times").exists()
    lines = await read(tmp_path)
    assert [10.0, 10.0, 11.5, 12.0, 13.0, 14.0] == [line.time for line in lines]
    later = await read(tmp_path, since=times.timestamp(12.0))
    assert [b"4\n", b"5\n", b"6\n"] == [line.data for line in later]


@pytest.mark.parametrize("backups", [0, 1])
async def test_index_is_rotated_with_its_log(tmp_path: Path, backups: int) -> None:
    chunks = [(float(second), "12345678\n") for second in range(1, 10)]
    write_log(tmp_path / "stdout.log", *chunks, backups=backups)
    lines = await read(tmp_path)
    assert [(9.0, b"12345678\n")] == [(line.time, line.data) for line in lines[-1:]]
    log_count = 1 + backups
    assert 2 * log_count == len(list(tmp_path.iterdir()))


async def test_streams_are_merged_by_time(tmp_path: Path) -> None:
    write_log(tmp_path / "stdout.log", (1.0, "a\n"), (3.0, "c\n"))
    write_log(tmp_path / "stderr.log", (2.0, "b\n"), (4.0, "d\n"))
    lines = await read(tmp_path)
    assert [b"a\n", b"b\n", b"c\n", b"d\n"] == [line.data for line in lines]
    last = await read(tmp_path, tail=-3)
    assert [b"c\n", b"d\n"] == [line.data for line in last]


async def test_index_size_is_bounded(tmp_path: Path) -> None:
    index = line_times.IndexWriter(str(tmp_path / "log"))
    for number in range(100_000):
        index.record(number, float(number))
    index.close()
    assert (tmp_path / "log.times").stat().st_size < 100_000 + (65 << 10)


async def test_unterminated_line_is_included(tmp_path: Path) -> None:
    (tmp_path / "stdout.log").write_text("1\nprompt> ")
    assert [b"1\n", b"prompt> "] == [line.data for line in await read(tmp_path)]


async def test_follow_flushes_the_last_line_on_exit(directory: Path) -> None:
    lines = await read(directory, follow=True)
    assert [Line(ERR, START + 3, b"e")] == [line for line in lines if line.stream == ERR]


async def test_file_rotated_during_a_read_is_finished(tmp_path: Path) -> None:
    log = tmp_path / "stdout.log"
    log.write_text("1\n")
    reader = output._TaskReader(tmp_path, Origin(), api.LogSubscriptionOptions(follow=True))

    def read_next() -> list[bytes]:
        return [line.data for line in reader.read(is_final=False)[0]]

    assert [b"1\n"] == read_next()
    with log.open("a") as file:
        file.write("2\n")
    log.rename(tmp_path / "stdout.log.1")
    log.write_text("3\n")
    assert [b"2\n"] == read_next()
    assert [b"3\n"] == read_next()
    assert [] == read_next()
    reader.close()


async def test_long_line_is_split(tmp_path: Path) -> None:
    (tmp_path / "stdout.log").write_text("x" * 40_000 + "\n")
    lines = await read(tmp_path)
    assert b"x" * 40_000 + b"\n" == b"".join(line.data for line in lines)
    assert 1 < len(lines)


async def test_silent_task_has_no_lines(tmp_path: Path) -> None:
    assert [] == await read(tmp_path, follow=True)


async def test_rotation_handles_a_huge_backup_count(tmp_path: Path) -> None:
    chunks = [(float(second), f"1234567{second}\n") for second in range(1, 5)]
    write_log(tmp_path / "stdout.log", *chunks, backups=1_000_000_000)
    assert [b"12345671\n", b"12345672\n"] == [line.data for line in await read(tmp_path)][:2]


@pytest.mark.parametrize("line", [b"\n", b"x" * 255 + b"\n"], ids=["empty", "long"])
async def test_lines_are_read_in_blocks_of_a_limited_size(tmp_path: Path, line: bytes) -> None:
    block = line * (log_files.READ_BYTES // len(line))
    (tmp_path / "stdout.log").write_bytes(block * 3 + b"end")
    blocks = output.read(tmp_path, Origin(), api.LogSubscriptionOptions(), FakeClock())
    assert [block, block, block, b"end"] == [item.data async for item in blocks]


async def keeps_running() -> bool:
    return False


def follow(directory: Path):
    """Follow a log with a clock that stands still, so that only a write wakes the reader."""
    options = api.LogSubscriptionOptions(follow=True)
    return aclosing(output.read(directory, Origin(), options, FakeClock(), keeps_running))


async def next_line(blocks) -> tuple[int, bytes]:
    block = await asyncio.wait_for(anext(blocks), 20)
    return block.timestamp.seconds, block.data


def inotify_count() -> int:
    return sum("inotify" in str(link.resolve()) for link in Path("/proc/self/fd").iterdir())


async def test_followers_wake_on_a_write_and_share_an_inotify_instance(tmp_path: Path) -> None:
    before = inotify_count()
    async with AsyncExitStack() as stack:
        followers = []
        for name in "abb":
            (tmp_path / name).mkdir(exist_ok=True)
            followers.append(await stack.enter_async_context(follow(tmp_path / name)))
        for second in (1, 2):
            for name in "ab":
                write_log(tmp_path / name / "stdout.log", (second, f"{name}\n"), size=100)
            lines = [await next_line(blocks) for blocks in followers]
            assert [(second, b"a\n"), (second, b"b\n"), (second, b"b\n")] == lines
        assert before + 1 == inotify_count()
        await followers[1].aclose()
        write_log(tmp_path / "b/stdout.log", (3, "last\n"), size=100)
        assert (3, b"last\n") == await next_line(followers[2])
    assert before == inotify_count()


@pytest.mark.parametrize(
    "clear",
    [
        lambda log: log.unlink(),
        lambda log: [file.unlink() for file in log.parent.glob("stdout.log*")],
        lambda log: os.truncate(log, 0),
        lambda log: [os.truncate(file, 0) for file in log.parent.glob("stdout.log*")],
    ],
    ids=["delete", "delete all", "truncate", "truncate all"],
)
async def test_log_continues_after_an_operator_has_cleared_it(tmp_path: Path, clear) -> None:
    path = tmp_path / "stdout.log"
    log = RotatingLog(str(path), 70, 1, pytest.fail, indexed=True)
    async with follow(tmp_path) as blocks:
        for second, line in enumerate([b"rotated" * 8 + b"\n", b"earlier\n", b"later\n"], 1):
            log.write(line, second)
            assert (second, line) == await next_line(blocks)
        clear(path)
        for second in (4, 5):
            log.write(b"new\n", second)
            assert (second, b"new\n") == await next_line(blocks)
    log.close()
    lines = await read(tmp_path, since=times.timestamp(2))
    assert [Line(OUT, 4, b"new\n"), Line(OUT, 5, b"new\n")] == lines


@pytest.mark.parametrize("has_queued_files", [False, True])
async def test_follower_that_falls_behind_reports_the_gap(tmp_path: Path, has_queued_files) -> None:
    path = tmp_path / "stdout.log"

    def write(*numbers: int) -> None:
        write_log(path, *((number, f"{number}\n") for number in numbers), backups=2, size=2)

    write(*([1, 2, 3] if has_queued_files else [1]))
    async with follow(tmp_path) as blocks:
        received = [(await anext(blocks)).data]
        if has_queued_files:  # The reader has opened the second file, and listed the third.
            os.link(path, tmp_path / "inode")
        write(4, 5, 6, 7)
        if has_queued_files:  # As on ext4, a new file gets the inode of a deleted one.
            (tmp_path / "inode").write_text("7\n")
            (tmp_path / "inode").replace(path)
        while not received[-1].endswith(b"7\n"):
            received.append((await next_line(blocks))[1])
    first = b"1\n2\n" if has_queued_files else b"1\n"
    assert first + output._GAP + b"5\n6\n7\n" == b"".join(received)
