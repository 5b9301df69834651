"""Send one alert to a webhook or a command, with bounded time and memory.

Errors never contain the URL or the command, which often include a token.
"""

import asyncio
import base64
import contextlib
import math
import os
import signal
import ssl
import subprocess
import threading
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final
from urllib.parse import SplitResult, unquote_to_bytes, urlsplit

from swarmd import __version__, masking
from swarmd.clock import time_limit
from swarmd.errors import SwarmError

WEBHOOK_SECONDS: Final = 10.0
COMMAND_SECONDS: Final = 20.0
_REJECTED_ATTEMPTS: Final = 3
_COMMAND_ATTEMPTS: Final = 10
_TEMPORARY: Final = frozenset({HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS})
_READ_BYTES: Final = 64 << 10
_QUOTED_OUTPUT_BYTES: Final = 300
_POLL_SECONDS: Final = 0.02
_INHERITED: Final = ("path", "home", "user", "lang", "tz", "http_proxy", "https_proxy", "no_proxy")


@dataclass(frozen=True, slots=True)
class Message:
    """An alert as JSON and as environment variables."""

    body: bytes
    environment: Mapping[str, str]


class DeliveryError(SwarmError):
    """A target did not accept an alert. An alert that it rejects must not block the queue."""

    def __init__(self, message: str, max_attempts: float = math.inf) -> None:
        super().__init__(message)
        self.max_attempts = max_attempts


async def post(url: str, message: Message) -> None:
    """Send the alert in a POST request, or raise DeliveryError. Redirects are not followed."""
    try:
        async with time_limit(WEBHOOK_SECONDS):
            status = await _request(urlsplit(url), message.body)
    except TimeoutError as error:
        raise DeliveryError(f"no response within {WEBHOOK_SECONDS:g} s") from error
    except OSError as error:
        raise DeliveryError(f"connection failed: {_describe(error)}") from error
    if status >= HTTPStatus.INTERNAL_SERVER_ERROR or status in _TEMPORARY:
        raise DeliveryError(f"HTTP status {status}")
    if status >= HTTPStatus.MULTIPLE_CHOICES:
        raise DeliveryError(f"HTTP status {status}", _REJECTED_ATTEMPTS)


def _describe(error: OSError) -> str:
    is_errno = not isinstance(error, ssl.SSLError) and (error.errno or 0) > 0
    return os.strerror(error.errno or 0) if is_errno else str(error) or "connection closed"


async def _request(url: SplitResult, body: bytes) -> int:
    """Return the status of the response, without reading its body."""
    import h11  # noqa: PLC0415 - deferred for startup time

    headers = [
        ("Host", url.netloc.rpartition("@")[2]),
        ("User-Agent", f"swarmd/{__version__}"),
        ("Content-Type", "application/json"),
        ("Content-Length", str(len(body))),
        ("Connection", "close"),
    ]
    if url.username is not None:
        credentials = base64.b64encode(unquote_to_bytes(f"{url.username}:{url.password or ''}"))
        headers.append(("Authorization", f"Basic {credentials.decode()}"))
    path = (url.path or "/") + (f"?{url.query}" if url.query else "")
    tls = await asyncio.to_thread(ssl.create_default_context) if url.scheme == "https" else None
    port = url.port or (443 if tls else 80)
    reader, writer = await asyncio.open_connection(url.hostname, port, ssl=tls)
    try:
        client = h11.Connection(h11.CLIENT)
        request = client.send(h11.Request(method="POST", target=path, headers=headers))
        writer.write((request or b"") + body)
        while not isinstance(event := client.next_event(), h11.Response):
            if event is h11.NEED_DATA:
                client.receive_data(await reader.read(_READ_BYTES))
            await asyncio.sleep(0)  # A server can send informational responses without end.
    except h11.ProtocolError as error:
        raise DeliveryError("the server did not send a valid HTTP response") from error
    finally:
        writer.transport.abort()
    return event.status_code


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
    with os.fdopen(os.memfd_create("alert"), "w+b", buffering=0) as stdin:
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


SENDERS: Final[Mapping[str, Callable[[str, Message], Awaitable[None]]]] = {
    "webhook": post,
    "command": run_command,
}
