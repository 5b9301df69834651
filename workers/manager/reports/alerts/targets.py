"""Send one alert to a webhook or a command, with bounded time and memory.

Errors never contain the URL or the command, which often include a token.
"""

import asyncio
import contextlib
import math
import os
import signal
import ssl
import subprocess
import threading
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from http import HTTPStatus
from typing import Final
from urllib.parse import urlsplit

from swarmd.common import masking
from swarmd.common.concurrency import time_limit
from swarmd.errors import SwarmError
from swarmd.system import libc

WEBHOOK_SECONDS: Final = 10.0
COMMAND_SECONDS: Final = 20.0
_REJECTED_ATTEMPTS: Final = 3
_COMMAND_ATTEMPTS: Final = 10
_TEMPORARY: Final = frozenset({HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS})
_MAX_RETRY_AFTER_SECONDS: Final = 3600.0
_READ_BYTES: Final = 64 << 10
_QUOTED_OUTPUT_BYTES: Final = 300
_POLL_SECONDS: Final = 0.02
_INHERITED: Final = ("path", "home", "user", "lang", "tz", "http_proxy", "https_proxy", "no_proxy")


@dataclass(frozen=True, slots=True)
class Message:
    """An encoded alert, with the variables for a command and the headers for a webhook."""

    body: bytes
    environment: Mapping[str, str] = field(default_factory=dict)
    headers: Mapping[str, str] = field(default_factory=dict)


class DeliveryError(SwarmError):
    """A target did not accept an alert. An alert that it rejects must not block the queue."""

    def __init__(
        self,
        message: str,
        max_attempts: float = math.inf,
        *,
        http_status: int = 0,
        retry_after: float = 0.0,
    ) -> None:
        super().__init__(message)
        self.max_attempts = max_attempts
        self.http_status = http_status
        self.retry_after = retry_after


async def post(url: str, message: Message) -> float:
    """Send the alert and return the seconds to wait before the next, or raise DeliveryError."""
    from workers.manager.reports.alerts import http_client  # noqa: PLC0415 - deferred for startup time

    try:
        response = await http_client.post(
            urlsplit(url), message.headers, message.body, WEBHOOK_SECONDS
        )
    except TimeoutError as error:
        raise DeliveryError(f"no response within {WEBHOOK_SECONDS:g} s") from error
    except OSError as error:
        raise DeliveryError(f"connection failed: {_describe(error)}") from error
    except http_client.ProtocolError as error:
        raise DeliveryError("the server did not send a valid HTTP response") from error
    status, seconds = response.status, min(response.wait_seconds, _MAX_RETRY_AFTER_SECONDS)
    if status < HTTPStatus.MULTIPLE_CHOICES:
        return seconds
    text = f"HTTP status {status}" + (f": {response.reason}" if response.reason else "")
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in _TEMPORARY:
        raise DeliveryError(text, retry_after=seconds)
    raise DeliveryError(text, _REJECTED_ATTEMPTS, http_status=status, retry_after=seconds)


def _describe(error: OSError) -> str:
    is_errno = not isinstance(error, ssl.SSLError) and (error.errno or 0) > 0
    return os.strerror(error.errno or 0) if is_errno else str(error) or "connection closed"


async def run_command(command: str, message: Message) -> None:
    """Run the command with the alert on its standard input, or raise DeliveryError."""
    try:
        process = _start(command, message)
    except OSError as error:
        raise DeliveryError(f"cannot start /bin/sh: {error.strerror}") from error
    assert process.stdout is not None
    output = b""
    try:
        os.set_blocking(process.stdout.fileno(), False)
        async with time_limit(COMMAND_SECONDS):
            # Polling also limits the rate at which a command can produce output.
            while process.returncode is None:
                await asyncio.sleep(_POLL_SECONDS)
                process.poll()
                output = (output + (process.stdout.read(_READ_BYTES) or b""))[
                    -_QUOTED_OUTPUT_BYTES:
                ]
    except TimeoutError as error:
        reason = f"killed after {COMMAND_SECONDS:g} s"
        raise DeliveryError(reason, _COMMAND_ATTEMPTS) from error
    finally:
        process.stdout.close()
        if process.returncode is None:
            with contextlib.suppress(OSError):
                os.killpg(process.pid, signal.SIGKILL)
            threading.Thread(target=process.wait, daemon=True).start()
    if code := process.returncode:
        reason = f"exit code {code}" if code > 0 else f"killed by signal {-code}"
        text = masking.hide_credentials(" ".join(output.decode(errors="replace").split()))
        raise DeliveryError(f"{reason}: {text}" if text else reason, _COMMAND_ATTEMPTS)


def _start(command: str, message: Message) -> subprocess.Popen[bytes]:
    """Start the command without asyncio, which can hang in Python 3.11.2 if it is cancelled."""
    inherited = {name: value for name, value in os.environ.items() if name.lower() in _INHERITED}
    with os.fdopen(libc.memfd_create("alert"), "w+b", buffering=0) as stdin:
        stdin.write(message.body)
        stdin.seek(0)
        return subprocess.Popen(  # noqa: S603 - the alert is never part of the command
            ["/bin/sh", "-c", command],
            bufsize=0,
            stdin=stdin,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            cwd="/",
            env={**inherited, **message.environment},
            start_new_session=True,
        )


SENDERS: Final[Mapping[str, Callable[[str, Message], Awaitable[float | None]]]] = {
    "webhook": post,
    "command": run_command,
}
