"""Read and append to etcd's write-ahead log while etcd is stopped.

The log is a directory of segments, preallocated with zeros and named <sequence>-<first index>.wal
in hexadecimal. Each segment is a sequence of frames:

    length     8 bytes, little-endian; if padded, the top byte is 0x80 | padding size
    record     a protobuf message with a type, a checksum and data
    padding    aligns frames so that a length field never spans two sectors

The checksum is cumulative across records and segments. A crash can leave a torn record at the end
of the last segment: its length exceeds the file, or one of its sectors is still zero. Such a record
is expected and ignored. Any other inconsistency is corruption.
"""

import fcntl
import os
import re
import struct
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import pairwise
from pathlib import Path
from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from swarmd.api.protos.raftlog_pb2 import LogRecord
from swarmd.errors import CorruptStateError
from swarmd.state.state_dir import replace_file
from swarmd.store.etcd import crc32c

METADATA, ENTRY, STATE, _CHECKSUM, SNAPSHOT = range(1, 6)
_SEGMENT_NAME: Final = re.compile(r"([0-9a-f]{16})-([0-9a-f]{16})\.wal")
_LENGTH_BYTES: Final = 8
_SECTOR_BYTES: Final = 512
_FLOCK: Final = "hhqqi4x"  # struct flock: type, whence, start, length, pid


class CorruptLogError(CorruptStateError):
    """The log is corrupt. `location` names the file and offset."""

    def __init__(self, location: str, reason: str) -> None:
        super().__init__(f"{location} is damaged: {reason}")
        self.location = location
        self.reason = reason


class Record(NamedTuple):
    """A log record. `location` identifies it in error messages."""

    type: int
    data: bytes
    location: str


@dataclass(slots=True)
class LogTail:
    """The position after the last valid record, where the next one is appended.

    If the last record is incomplete, `torn_write` describes its location and size.
    """

    path: Path = field(default_factory=Path)
    offset: int = 0
    crc: int = 0
    torn_write: str = ""


class _TornWriteError(Exception):
    pass


def find_segments(directory: Path, index: int) -> list[Path]:
    """Return the segment that contains `index` and all later ones. Raises CorruptLogError."""
    matches = {path: _SEGMENT_NAME.fullmatch(path.name) for path in sorted(directory.glob("*.wal"))}
    segments = [(path, int(m[1], 16), int(m[2], 16)) for path, m in matches.items() if m]
    first = max((n for n, (_, _, begin) in enumerate(segments) if begin <= index), default=None)
    if first is None:
        raise CorruptLogError(str(directory), f"no segment contains the entries from index {index}")
    needed = segments[first:]
    for (_, number, _), (path, next_number, _) in pairwise(needed):
        if next_number != number + 1:
            raise CorruptLogError(str(directory), f"files are missing before {path.name}")
    return [path for path, _, _ in needed]


def read_records(paths: Sequence[Path], tail: LogTail) -> Iterator[Record]:
    """Verify and yield the records in the segments, updating `tail`. Raises CorruptLogError."""
    for path in paths:
        tail.path, tail.offset = path, 0
        data = path.read_bytes()
        while length := int.from_bytes(data[tail.offset : tail.offset + _LENGTH_BYTES], "little"):
            location = f"{path}, at offset {tail.offset},"
            try:
                record, next_offset = _decode_frame(data, tail.offset, length)
                frame = data[tail.offset + _LENGTH_BYTES : next_offset]
                tail.crc = _verify_checksum(record, tail.crc, frame, tail.offset, location)
            except _TornWriteError as error:
                if path != paths[-1]:
                    raise CorruptLogError(
                        location, f"{error}, and it is not the end of the log"
                    ) from error
                torn_bytes = len(data.rstrip(b"\0")) - tail.offset
                tail.torn_write = f"{path}, at offset {tail.offset} ({torn_bytes} bytes)"
                return
            if record.type != _CHECKSUM:
                yield Record(record.type, record.data, location)
            tail.offset = next_offset


def append(tail: LogTail, records: Sequence[tuple[int, bytes]]) -> None:
    """Append (type, data) records atomically and durably, replacing any torn record.

    Raises BlockingIOError if etcd has the log open, or another OSError.
    """
    frames = b""
    for kind, data in records:
        tail.crc = crc32c.update(tail.crc, data)
        frames += encode_frame(LogRecord(type=kind, crc=tail.crc, data=data))
    with tail.path.open("r+b") as file:
        lock = struct.pack(_FLOCK, fcntl.F_WRLCK, os.SEEK_SET, 0, 0, 0)
        fcntl.fcntl(file, fcntl.F_OFD_SETLK, lock)  # the lock that etcd uses; released on close
        size = file.seek(0, os.SEEK_END)
        file.seek(0)
        content = file.read(tail.offset) + frames
        replace_file(tail.path, content.ljust(size, b"\0"))
    tail.offset, tail.torn_write = tail.offset + len(frames), ""


def encode_frame(record: LogRecord) -> bytes:
    """Add the length field and padding to a record."""
    data = record.SerializeToString()
    padding = -len(data) % _LENGTH_BYTES
    length = len(data) | ((0x80 | padding) << 56 if padding else 0)
    return length.to_bytes(_LENGTH_BYTES, "little") + data + bytes(padding)


def _decode_frame(data: bytes, offset: int, length: int) -> tuple[LogRecord, int]:
    """Return a record and the offset of the next frame, or raise _TornWriteError."""
    size, top = length & ((1 << 56) - 1), length >> 56
    padding = top & 7 if top & 0x80 else 0
    begin, end = offset + _LENGTH_BYTES, offset + _LENGTH_BYTES + size + padding
    if end > len(data):
        raise _TornWriteError("a record is longer than its file")
    try:
        return LogRecord.FromString(data[begin : begin + size]), end
    except DecodeError as error:
        if _has_blank_sector(data[begin:end], begin):
            raise _TornWriteError("a record is incomplete") from error
        return LogRecord(type=-1), end  # always fails checksum verification


def _verify_checksum(record: LogRecord, crc: int, frame: bytes, offset: int, location: str) -> int:
    """Return the updated checksum, or raise CorruptLogError or _TornWriteError."""
    if record.type == _CHECKSUM:
        if crc not in (0, record.crc):
            raise CorruptLogError(location, "the segment does not continue the previous one")
        return record.crc
    crc = crc32c.update(crc, record.data)
    if crc == record.crc and record.type >= 0:
        return crc
    if _has_blank_sector(frame, offset + _LENGTH_BYTES):
        raise _TornWriteError("a record is incomplete")
    raise CorruptLogError(location, "the checksum of a record is wrong")


def _has_blank_sector(frame: bytes, begin: int) -> bool:
    """Return whether the frame is all zeros in some sector, which indicates a torn write."""
    boundary = _SECTOR_BYTES - begin % _SECTOR_BYTES
    chunks = [
        frame[:boundary],
        *(
            frame[start : start + _SECTOR_BYTES]
            for start in range(boundary, len(frame), _SECTOR_BYTES)
        ),
    ]
    return any(chunk and not any(chunk) for chunk in chunks)
