"""Tests for reading etcd's write-ahead log, including torn writes and corruption."""

import contextlib
import random

import pytest

from swarmd.cli.migration.raft_log import Position, RaftLog, read_log
from swarmd.errors import CorruptStateError
from swarmd.store.etcd import crc32c
from tests.unit.cli.migration.raft_files import LogWriter

START = Position(0, 0)


@pytest.fixture
def log(tmp_path):
    """Return a preallocated log with three entries."""
    writer = LogWriter(tmp_path)
    writer.segment(0)
    writer.snapshot(0, 0)
    for index in (1, 2, 3):
        writer.entry(index, b"x" * 700)
    writer.state(2)
    writer.preallocate(16384)
    return writer


def indexes(log: RaftLog) -> list[int]:
    return [entry.Index for entry in log.entries]


def flip_bit(log: LogWriter, offset: int) -> None:
    with log.path.open("r+b") as file:
        file.seek(offset)
        (byte,) = file.read(1)
        file.seek(offset)
        file.write(bytes([byte ^ 1]))


def zero_range(log: LogWriter, begin: int, end: int) -> None:
    with log.path.open("r+b") as file:
        file.seek(begin)
        file.write(bytes(end - begin))


def test_crc32c_matches_check_value():
    assert 0xE3069283 == crc32c.update(0, b"123456789")
    assert 0 == crc32c.update(0, b"")


def test_crc32c_is_incremental():
    data = random.Random(1).randbytes(501)
    expected = crc32c.update(0, data)
    assert {expected} == {crc32c.update(crc32c.update(0, data[:n]), data[n:]) for n in range(501)}


def test_every_entry_is_read(log):
    result = read_log(log.directory, START)
    assert [1, 2, 3] == indexes(result)
    assert "" == result.torn_write


def test_reading_starts_after_snapshot(log):
    log.preallocate(log.ends[-1])
    log.snapshot(2, 2)
    assert [3] == indexes(read_log(log.directory, Position(2, 2)))


def test_log_spans_segments(log):
    log.preallocate(log.ends[-1])
    log.segment(4)
    log.entry(4)
    assert [1, 2, 3, 4] == indexes(read_log(log.directory, START))


def test_segments_before_the_snapshot_are_not_needed(log):
    first = log.path
    log.preallocate(log.ends[-1])
    log.segment(4)
    log.snapshot(4, 2)
    log.entry(5)
    first.unlink()
    assert [5] == indexes(read_log(log.directory, Position(4, 2)))


def test_conflicting_entry_truncates_log(log):
    log.preallocate(log.ends[-1])
    log.entry(2, b"another", term=3)
    result = read_log(log.directory, START)
    assert [(1, 2), (2, 3)] == [(entry.Index, entry.Term) for entry in result.entries]


def test_truncated_last_record_is_ignored(log):
    log.preallocate(log.ends[-2] - 100)
    result = read_log(log.directory, START)
    assert [1, 2] == indexes(result)
    torn_bytes = log.ends[-2] - 100 - log.ends[-3]
    assert f"{log.path}, at offset {log.ends[-3]} ({torn_bytes} bytes)" == result.torn_write


def test_last_record_with_unwritten_sector_is_ignored(log):
    begin = log.ends[-3]
    zero_range(log, -(-(begin + 8) // 512) * 512, 16384)
    result = read_log(log.directory, START)
    assert [1, 2] == indexes(result)
    assert result.torn_write


@pytest.mark.parametrize("record", [2, 3, 4])
def test_flipped_bit_is_reported_with_offset(log, record):
    flip_bit(log, log.ends[record] + 200)
    with pytest.raises(CorruptStateError, match=f"at offset {log.ends[record]}, is damaged"):
        read_log(log.directory, START)


def test_torn_record_before_last_segment_is_rejected(log):
    log.preallocate(log.ends[-2] - 100)
    log.segment(4)
    with pytest.raises(CorruptStateError, match="not the end of the log"):
        read_log(log.directory, START)


def test_segment_from_another_log_is_rejected(log):
    log.preallocate(log.ends[-1])
    log.crc ^= 1
    log.segment(4)
    with pytest.raises(CorruptStateError, match="does not continue the previous one"):
        read_log(log.directory, START)


def test_missing_segment_is_rejected(log):
    for first_index in (4, 5):
        log.preallocate(log.ends[-1])
        log.segment(first_index)
        log.entry(first_index)
    (log.directory / f"{1:016x}-{4:016x}.wal").unlink()
    with pytest.raises(CorruptStateError, match="files are missing before"):
        read_log(log.directory, START)


def test_missing_entry_is_rejected(log):
    log.preallocate(log.ends[-1])
    log.entry(5)
    with pytest.raises(CorruptStateError, match="entries are missing before index 5"):
        read_log(log.directory, START)


def test_missing_snapshot_record_is_rejected(log):
    with pytest.raises(CorruptStateError, match="no record of the snapshot at index 3"):
        read_log(log.directory, Position(3, 2))


def test_empty_directory_is_rejected(tmp_path):
    with pytest.raises(CorruptStateError, match="no segment contains the entries"):
        read_log(tmp_path, START)


def test_random_corruption_yields_prefix_or_error(log):
    """Reading must not raise any other error, or return an entry that was never written."""
    rng, original = random.Random(7), log.path.read_bytes()[: log.ends[-1]]
    for _ in range(300):
        data = bytearray(original[: rng.randrange(len(original) + 1)])
        for _ in range(rng.randrange(3)):
            if data:
                data[rng.randrange(len(data))] ^= 1 << rng.randrange(8)
        log.path.write_bytes(data)
        with contextlib.suppress(CorruptStateError):
            result = read_log(log.directory, START)
            assert {b"x" * 700} >= {entry.Data for entry in result.entries}
            assert list(range(1, len(result.entries) + 1)) == indexes(result)
