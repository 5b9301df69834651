"""Limit requests and connections, which Supervisor's HTTP server does not do."""

import re
from collections.abc import Callable
from pathlib import Path
from typing import Any, ClassVar, Final

from supervisor.http import deferring_http_channel
from supervisor.medusa.asyncore_25 import socket_map
from supervisor.xmlrpc import Faults, RPCError

from swarmd.common.text import strip_colors
from swarmd.supervisor_endpoint.unfinished_stops import ClientStops

_NOT_XML: Final = re.compile(r"[\x00-\x08\x0b\x0c\x0e-\x1f]")
MAX_HEADER_BYTES: Final = 16 << 10
MAX_BODY_BYTES: Final = 1 << 20
MAX_LOG_BYTES: Final = 64 << 20
MAX_CONNECTIONS: Final = 128
RESPONSE_POLL_SECONDS: Final = 0.01


class Channel(deferring_http_channel):  # type: ignore[misc]
    """A connection. At the limit, a new one replaces the one that has been idle for longest."""

    ac_out_buffer_size = 1 << 16
    current: ClassVar["Channel"]
    """The connection that is being served. Supervisor does not pass it to the methods."""
    caller: dict[str, list[int]] | None = None
    """The result of `callers.find`, once the current request has needed it."""

    def __init__(self, server: Any, *arguments: Any) -> None:
        others = [channel for channel in _channels() if channel.server is server]
        super().__init__(server, *arguments)
        self._is_refused = False
        self.stops = ClientStops()
        if len(others) >= MAX_CONNECTIONS:
            idle = (channel for channel in others if not channel.delay)
            min(idle, key=lambda channel: channel.last_used, default=self).close()

    def collect_incoming_data(self, data: bytes) -> None:
        if not self._is_refused:
            super().collect_incoming_data(data)
            if len(self.in_buffer) > MAX_HEADER_BYTES:
                self._refuse(f"431 Headers are limited to {MAX_HEADER_BYTES >> 10} KiB")

    def refill_buffer(self) -> None:
        Channel.current = self  # a deferred response continues here
        super().refill_buffer()

    def found_terminator(self) -> None:
        Channel.current, self.caller = self, None
        if not self._is_refused:
            super().found_terminator()
            length = self.get_terminator()
            if isinstance(length, int) and not 0 < length <= MAX_BODY_BYTES:
                self._refuse(f"413 A request must have 1 byte to {MAX_BODY_BYTES >> 20} MiB")

    def _refuse(self, status: str) -> None:
        self._is_refused = True
        self.set_terminator(None)
        self.push(f"HTTP/1.1 {status}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n".encode())
        self.close_when_done()


def _channels() -> list[Channel]:
    return [item for item in socket_map.values() if isinstance(item, Channel)]


def shortest_delay(default: float) -> float:
    """Return the time until a response that is not complete has to be checked again."""
    return min((channel.delay for channel in _channels() if channel.delay), default=default)


class LogBudget:
    """The log data that one iteration of the loop may read, which also bounds a multicall."""

    def __init__(self) -> None:
        self.remaining = MAX_LOG_BYTES

    def limit(self, read: Callable[[str, int, int], Any]) -> Callable[[str, int, int], Any]:
        """Wrap Supervisor's `readFile` or `tailFile`."""

        def limited(path: str, offset: int, length: int) -> Any:
            if not Path(path).is_file():  # reading a pipe would block the loop
                raise RPCError(Faults.NO_FILE, path)
            size = Path(path).stat().st_size
            requested = abs(length) or (-offset if offset < 0 else max(0, size - offset))
            self.remaining -= min(size, requested)
            if self.remaining < 0:
                reason = f"a request can read {MAX_LOG_BYTES >> 20} MiB of logs: set a length"
                raise RPCError(Faults.BAD_ARGUMENTS, reason)
            return _as_text(read(path, offset, length))

        return limited


def _as_text(result: Any) -> Any:
    """Remove what XML cannot carry, such as color codes. `tailFile` returns a list."""
    if isinstance(result, list):
        return [_as_text(result[0]), *result[1:]]
    text = result.decode(errors="replace") if isinstance(result, bytes) else result
    return _NOT_XML.sub("", strip_colors(text))
