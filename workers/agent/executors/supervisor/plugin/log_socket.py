"""The `journald` and `syslog` log drivers: one message per line, on a non-blocking socket.

Output waits in a bounded queue while the receiver is slow or unreachable. Beyond that it is
dropped, and the receiver later gets a message with the number of dropped lines.
"""

import errno
import socket
import time
from collections import deque
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from typing import Final

from workers.agent.executors.supervisor.messages import LogTarget

MAX_STREAM_BYTES: Final = 4 << 20
MAX_QUEUE_BYTES: Final = 16 << 20
_CHUNK_OVERHEAD_BYTES: Final = 256
_MAX_DROP_NOTICES: Final = 4096
_MAX_LINE_BYTES: Final = 16 << 10
_MAX_SYSLOG_BYTES: Final = 8000  # with the header; rsyslog's default limit is 8096
_MAX_HOSTNAME_CHARS: Final = 255  # RFC 5424
_MESSAGES_PER_PASS: Final = 2000  # about 10 ms of supervisord's loop
_MIN_RETRY_SECONDS: Final = 0.001
_MAX_RETRY_SECONDS: Final = 1.0
_SEVERITIES: Final = {"stdout": 6, "stderr": 3}  # info and err, as in Docker
_MONTHS: Final = "Jan Feb Mar Apr May Jun Jul Aug Sep Oct Nov Dec"
_CONTROL_CHARACTERS: Final = bytes([*range(0x20), 0x7F])
_ESCAPE_BYTES: Final = 4  # rsyslog replaces a tab with #011, and then applies its size limit.
_MAX_CHARACTER_BYTES: Final = 4


class LogStream:
    """One output stream of a task, on its way to a receiver."""

    def __init__(self, target: LogTarget, service: str, task_id: str, queue: "LogSocket") -> None:
        self._target = target
        self._journal_fields = f"SWARMD_SERVICE={service}\nSWARMD_TASK_ID={task_id}\n"
        self._queue = queue
        self._partial = b""
        self.pid = 0
        self.queued_bytes = 0
        self.dropped_lines = 0

    def write(self, data: bytes) -> None:
        """Queue the complete lines, and hold back an unterminated one unless it is very long."""
        data = self._partial + data
        end = data.rfind(b"\n") + 1
        if len(data) - end >= _MAX_LINE_BYTES:
            end = character_start(data, len(data) - 1)  # The last one may be incomplete.
        self._partial = data[end:]
        if end:
            self._queue.put(self, data[:end])

    def close(self) -> None:
        if self._partial:
            self.write(b"\n")

    def messages(self, data: bytes, now: float) -> Iterator[bytes]:
        header = self._header(now).encode(errors="replace")
        is_syslog = self._target.format != "journald"
        max_bytes = _MAX_SYSLOG_BYTES - len(header) - 1 if is_syslog else _MAX_LINE_BYTES
        for line in data.split(b"\n"):
            for part in split_line(line, max_bytes, escaped=is_syslog):
                yield header + part + b"\n"

    def _header(self, now: float) -> str:
        target, severity = self._target, _SEVERITIES[self._target.stream]
        if target.format == "journald":
            return (
                f"PRIORITY={severity}\nSYSLOG_IDENTIFIER={target.tag}\nSYSLOG_PID={self.pid}\n"
                f"{self._journal_fields}MESSAGE="
            )
        priority = f"<{target.facility * 8 + severity}>"
        moment = datetime.fromtimestamp(now, UTC).astimezone()
        hostname = target.hostname[:_MAX_HOSTNAME_CHARS]
        if target.format == "rfc3164":
            stamp = f"{_MONTHS.split()[moment.month - 1]} {moment.day:2} {moment:%H:%M:%S}"
            host = f"{hostname} " if hostname and target.protocol != "unix" else ""
            return f"{priority}{stamp} {host}{target.tag}[{self.pid}]: "
        stamp = moment.isoformat("T", "microseconds" if "micro" in target.format else "seconds")
        return f"{priority}1 {stamp} {hostname or '-'} {target.tag[:48]} {self.pid} - - "


class LogSocket:
    """The queue and the connection for one receiver."""

    def __init__(self, target: LogTarget, warn: Callable[[str], None]) -> None:
        self._target = target
        self._warn = warn
        self._socket: socket.socket | None = None
        self._chunks: deque[tuple[LogStream, bytes, float]] = deque()
        self._bytes = 0
        self._overflowed: dict[LogStream, None] = {}
        self._messages: Iterator[bytes] = iter(())
        self._message = b""
        self._sent = 0  # bytes of the current message
        self._retry_at = 0.0
        self._delay = _MIN_RETRY_SECONDS
        self._has_failed = False

    def put(self, stream: LogStream, data: bytes) -> None:
        size = len(data) + _CHUNK_OVERHEAD_BYTES
        if stream.queued_bytes + size > MAX_STREAM_BYTES or self._bytes + size > MAX_QUEUE_BYTES:
            stream.dropped_lines += data.count(b"\n") or 1
            if len(self._overflowed) < _MAX_DROP_NOTICES:
                self._overflowed[stream] = None
            return
        stream.queued_bytes += size
        self._bytes += size
        self._chunks.append((stream, data, time.time()))

    def flush(self) -> float | None:
        """Send some messages. Return the seconds until the next call, or None if none are left."""
        if (remaining := self._retry_at - time.monotonic()) > 0:
            return max(remaining, _MIN_RETRY_SECONDS)
        try:
            for _ in range(_MESSAGES_PER_PASS):
                if not self._message and not self._next_message():
                    return None
                self._send()
                self._delay, self._has_failed = _MIN_RETRY_SECONDS, False
        except BlockingIOError:
            pass
        except OSError as error:
            if not self._has_failed:
                address = self._target.address
                self._warn(f"cannot send task output to {address}: {error.strerror}; retrying")
            self._has_failed = True
            self.close()
        else:
            return _MIN_RETRY_SECONDS
        delay, self._delay = self._delay, min(2 * self._delay, _MAX_RETRY_SECONDS)
        self._retry_at = time.monotonic() + delay
        return delay

    def close(self) -> None:
        if self._socket:
            self._socket.close()
        self._socket, self._sent = None, 0

    def discard(self) -> None:
        """Close the connection and drop the queue, whose streams refer back to this object."""
        self.close()
        self._chunks.clear()
        self._overflowed.clear()
        self._messages = iter(())

    def _next_message(self) -> bool:
        while not (message := next(self._messages, b"")):
            if self._chunks:
                stream, data, now = self._chunks.popleft()
                stream.queued_bytes -= len(data) + _CHUNK_OVERHEAD_BYTES
                self._bytes -= len(data) + _CHUNK_OVERHEAD_BYTES
            elif self._overflowed:
                stream, now = self._overflowed.popitem()[0], time.time()
                data = b"swarmd: dropped %d lines: the log receiver was too slow or unreachable"
                data, stream.dropped_lines = data % stream.dropped_lines, 0
            else:
                return False
            self._messages = stream.messages(data, now)
        self._message = message
        return True

    def _send(self) -> None:
        if self._socket is None:
            self._socket = self._connect()
        self._sent += self._socket.send(self._message[self._sent :], socket.MSG_NOSIGNAL)
        if self._sent == len(self._message):
            self._message, self._sent = b"", 0

    def _connect(self) -> socket.socket:
        target = self._target
        if target.protocol != "unix":
            family = socket.AF_INET6 if ":" in target.address else socket.AF_INET
            kind = socket.SOCK_STREAM if target.protocol == "tcp" else socket.SOCK_DGRAM
            return _connect(family, kind, (target.address, target.port))
        try:
            return _connect(socket.AF_UNIX, socket.SOCK_DGRAM, target.address)
        except OSError as error:
            if error.errno != errno.EPROTOTYPE:
                raise
        return _connect(socket.AF_UNIX, socket.SOCK_STREAM, target.address)


def _connect(family: int, kind: int, address: str | tuple[str, int]) -> socket.socket:
    """Start connecting. Until that has finished, sending raises BlockingIOError."""
    connection = socket.socket(family, kind)
    connection.setblocking(False)
    try:
        connection.connect(address)
    except OSError as error:
        if error.errno != errno.EINPROGRESS:
            connection.close()
            raise
    return connection


def split_line(line: bytes, max_bytes: int, *, escaped: bool) -> Iterator[bytes]:
    """Yield parts of at most `max_bytes`, which must be at least 16, between UTF-8 characters.

    With `escaped`, the limit applies after the receiver has escaped control characters.
    """
    start = 0
    while start < len(line):
        part = line[start : start + max_bytes]
        while escaped and (size := _escaped_size(part)) > max_bytes:
            part = part[: len(part) * max_bytes // size]
        part = part[: character_start(line, start + len(part)) - start]
        start += len(part)
        yield part


def character_start(data: bytes, index: int) -> int:
    """Return the start of the UTF-8 character at an index, or the index if there is none."""
    if index < len(data):
        for start in range(index, max(index - _MAX_CHARACTER_BYTES, -1), -1):
            if data[start] & 0xC0 != 0x80:  # noqa: PLR2004 - not a continuation byte
                return start
    return index


def _escaped_size(data: bytes) -> int:
    controls = len(data) - len(data.translate(None, _CONTROL_CHARACTERS))
    return len(data) + controls * (_ESCAPE_BYTES - 1)
