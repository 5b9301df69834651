"""The receiving end of sd_notify(3) for one task.

Runs inside supervisord, so readiness and the watchdog do not depend on the agent.
"""

import contextlib
import math
import re
import secrets
import socket
import struct
import time
from collections.abc import Callable
from pathlib import Path
from typing import Final

from swarmd.system.files.memory_directory import lasting_parents
from workers.agent.executors.supervisor.messages import ProgramSettings

_CREDENTIALS: Final = struct.Struct("iII")  # struct ucred: PID, UID, GID
_MAX_MESSAGE_BYTES: Final = 4096
_MAX_MESSAGES_PER_READ: Final = 64
_MAX_STATUS_BYTES: Final = 200
_MODE: Final = 0o666  # A program may change its user after it has started.
_FALLBACK_DIRECTORY: Final = Path("/tmp")  # noqa: S108 - the name is random, and bind is exclusive


def remove_sockets(instance: str) -> None:
    """Delete the files that a killed supervisord has left."""
    for directory in (*lasting_parents(), _FALLBACK_DIRECTORY):
        for path in directory.glob(f"swarmd-notify-{instance}-*"):
            with contextlib.suppress(OSError):
                path.unlink()


def _bind(receiver: socket.socket, instance: str) -> None:
    """Bind in the first directory that has room, or raise OSError."""
    name = f"swarmd-notify-{instance}-{secrets.token_hex(8)}"
    for directory in lasting_parents():
        with contextlib.suppress(OSError):
            receiver.bind(str(directory / name))
            return
    receiver.bind(str(_FALLBACK_DIRECTORY / name))


class NotifySocket:
    """A supervisord dispatcher for a datagram socket.

    It has a path, as under systemd, because Puma and Sidekiq do not support abstract addresses.
    Any local process can send to it, so `accepts` checks each sender's PID and UID.
    """

    def __init__(
        self,
        settings: ProgramSettings,
        instance: str,
        accepts: Callable[[int, int], bool],
        on_main_pid: Callable[[int], None],
    ) -> None:
        self._on_main_pid = on_main_pid
        self._accepts = accepts
        self._deadline = time.monotonic() + (settings.notify_timeout or math.inf)
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_PASSCRED, 1)
        _bind(self._socket, instance)
        self.path: str = self._socket.getsockname()
        Path(self.path).chmod(_MODE)
        self.is_ready = not settings.notify
        self.status = ""
        self._has_watchdog = bool(settings.watchdog)
        self._watchdog_seconds = settings.watchdog
        self._fed_at = time.monotonic()
        self._is_triggered = False

    @property
    def watchdog_remaining(self) -> float:
        """The seconds until the watchdog expires."""
        return self._fed_at + (self._watchdog_seconds or math.inf) - time.monotonic()

    def watchdog_failure(self) -> str:
        """Return why the watchdog has expired, or "" if it has not."""
        if self.watchdog_remaining <= 0:
            self.handle_read_event()  # supervisord itself may have been paused
        if self._is_triggered:
            return "the process sent WATCHDOG=trigger"
        if self.watchdog_remaining <= 0:
            return f"the process did not send WATCHDOG=1 for {self._watchdog_seconds:g}s"
        return ""

    def has_timed_out(self) -> bool:
        return time.monotonic() > self._deadline

    def fileno(self) -> int:
        return self._socket.fileno()

    def readable(self) -> bool:
        return self.fileno() >= 0

    def writable(self) -> bool:
        return False

    def handle_read_event(self) -> None:
        for _ in range(_MAX_MESSAGES_PER_READ):
            try:
                # With room for the credentials only, the kernel closes any descriptors that were
                # sent along. That also acknowledges BARRIER=1.
                message, ancillary, _, _ = self._socket.recvmsg(
                    _MAX_MESSAGE_BYTES, socket.CMSG_SPACE(_CREDENTIALS.size)
                )
            except OSError:
                return
            pid, uid, _ = _CREDENTIALS.unpack(ancillary[0][2])
            is_relevant = self._has_watchdog or not self.is_ready or b"MAINPID=" in message
            if is_relevant and self._accepts(pid, uid):
                self._apply(message)

    def handle_error(self) -> None:
        """Drop the message and keep the socket open."""

    def close(self) -> None:
        self._socket.close()
        with contextlib.suppress(OSError):
            Path(self.path).unlink()

    def _apply(self, message: bytes) -> None:
        for line in message.rstrip(b"\0").split(b"\n"):
            name, _, value = line.partition(b"=")
            if line == b"READY=1":
                self.is_ready, self._fed_at = True, time.monotonic()
            elif line == b"WATCHDOG=1":
                self._fed_at = time.monotonic()
            elif line == b"WATCHDOG=trigger":
                self._is_triggered = True
            elif name == b"WATCHDOG_USEC" and re.fullmatch(rb"\d{1,20}", value):
                self._watchdog_seconds, self._fed_at = int(value) / 1e6, time.monotonic()
            elif name == b"MAINPID" and re.fullmatch(rb"\d{1,9}", value):
                self._on_main_pid(int(value))
            elif name == b"STATUS":
                self.status = value[:_MAX_STATUS_BYTES].decode(errors="replace")
            elif name == b"EXTEND_TIMEOUT_USEC" and re.fullmatch(rb"\d{1,20}", value):
                self._deadline = max(self._deadline, time.monotonic() + int(value) / 1e6)
