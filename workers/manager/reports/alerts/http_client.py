"""Send one POST request. Unlike a blocking client, it can be cancelled and has a total timeout."""

import asyncio
import base64
import contextlib
import json
import re
import time
from collections.abc import Mapping
from dataclasses import dataclass
from email.utils import parsedate_to_datetime
from http import HTTPStatus
from typing import Final
from urllib.parse import SplitResult, unquote, unquote_plus, unquote_to_bytes

import h11

from swarmd import __version__
from swarmd.common import https, masking
from swarmd.common.concurrency import time_limit
from workers.manager.reports.alerts.text import single_line

ProtocolError: Final = h11.ProtocolError
_READ_BYTES: Final = 64 << 10
_BODY_SECONDS: Final = 2.0
MAX_BODY_BYTES: Final = 8192
_MAX_REASON_CHARS: Final = 300
_HTML: Final = re.compile(r"\s*<(?:!doctype|html)", re.IGNORECASE)
_OLD_DISCORD: Final = re.compile(r"/api(/v[1-7])?/webhooks/\d+/[^/]+(/slack)?/?")
_TITLE: Final = re.compile(r"<title>([^<]*)<", re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class Response:
    status: int
    reason: str
    """The explanation of a status that is not 2xx."""
    wait_seconds: float
    """How long the server requires the client to wait before its next request."""


async def post(
    url: SplitResult, headers: Mapping[str, str], body: bytes, seconds: float
) -> Response:
    """Return the response, or raise TimeoutError, OSError or ProtocolError."""
    client = h11.Connection(h11.CLIENT)
    with contextlib.ExitStack() as stack:
        async with time_limit(seconds):
            tls = None
            if url.scheme == "https":
                tls = await asyncio.to_thread(https.create_context, system_roots=True)
            port = url.port or (443 if tls else 80)
            reader, writer = await asyncio.open_connection(url.hostname, port, ssl=tls)
            stack.callback(writer.transport.abort)
            writer.write((client.send(_request(url, headers, len(body))) or b"") + body)
            while not isinstance(response := await _next_event(client, reader), h11.Response):
                pass
        is_refusal = response.status_code >= HTTPStatus.MULTIPLE_CHOICES
        reason = await _read_reason(client, reader, url) if is_refusal else ""
        return Response(response.status_code, reason, _wait_seconds(dict(response.headers), url))


def _wait_seconds(headers: Mapping[bytes, bytes], url: SplitResult) -> float:
    seconds = _seconds(headers.get(b"retry-after", b""))
    if _OLD_DISCORD.fullmatch(url.path):
        seconds /= 1000  # the unit before version 8 of its API; the default version is 6
    if headers.get(b"x-ratelimit-remaining") == b"0":
        seconds = max(seconds, _seconds(headers.get(b"x-ratelimit-reset-after", b"")))
    return seconds


def _seconds(value: bytes) -> float:
    """Return the delay in a header that has a number or a date, or 0."""
    if re.fullmatch(rb"\d+(\.\d+)?", value):
        return float(value)
    try:
        return max(0.0, parsedate_to_datetime(value.decode()).timestamp() - time.time())
    except (ValueError, OverflowError):
        return 0.0


def _request(url: SplitResult, extra_headers: Mapping[str, str], length: int) -> h11.Request:
    headers = {
        "Host": url.netloc.rpartition("@")[2],
        "User-Agent": f"swarmd/{__version__}",
        "Content-Type": "application/json",
        "Content-Length": str(length),
        "Connection": "close",
        **extra_headers,
    }
    if url.username is not None:
        headers["Authorization"] = f"Basic {basic_credentials(url)}"
    path = (url.path or "/") + (f"?{url.query}" if url.query else "")
    return h11.Request(method="POST", target=path, headers=list(headers.items()))


async def _next_event(client: h11.Connection, reader: asyncio.StreamReader) -> object:
    await asyncio.sleep(0)  # A server can send informational responses without end.
    while (event := client.next_event()) is h11.NEED_DATA:
        client.receive_data(await reader.read(_READ_BYTES))
    return event


async def _read_reason(
    client: h11.Connection, reader: asyncio.StreamReader, url: SplitResult
) -> str:
    """Return the reason in the body. A slow or broken body must not hide the response's status."""
    body, is_complete = b"", False
    with contextlib.suppress(TimeoutError, OSError, ProtocolError):
        async with time_limit(_BODY_SECONDS):
            while len(body) <= MAX_BODY_BYTES and not is_complete:
                if isinstance(event := await _next_event(client, reader), h11.Data):
                    body += event.data
                else:
                    is_complete = True
    return refusal_reason(body[:MAX_BODY_BYTES], url, is_complete=is_complete)


def refusal_reason(body: bytes, url: SplitResult, *, is_complete: bool) -> str:
    """Return one short line of printable text, which is empty if the body has no reason."""
    if not is_complete:
        body = body.rpartition(b" ")[0]  # The last word could be a part of a token.
    text = _hide_url(_message(body.decode(errors="replace")), url)
    text = " ".join(single_line(masking.hide_credentials(text)).split())
    return text if len(text) <= _MAX_REASON_CHARS else text[:_MAX_REASON_CHARS] + "…"


def basic_credentials(url: SplitResult) -> str:
    """Return the URL's user name and password as Basic authentication encodes them."""
    return base64.b64encode(unquote_to_bytes(f"{url.username}:{url.password or ''}")).decode()


def _message(text: str) -> str:
    """Return the title of an HTML page, the message of a JSON error, or else the whole text."""
    if _HTML.match(text):
        return title[1] if (title := _TITLE.search(text)) else ""
    try:
        value = json.loads(text)
    except (ValueError, RecursionError):
        return text
    while isinstance(value, dict):
        value = value.get("message") or value.get("error")
    return value if isinstance(value, str) else text


def _hide_url(text: str, url: SplitResult) -> str:
    """Hide each part of the URL that can be a token, because servers often quote the request."""
    parts = url.path.removesuffix("/api/v2/alerts").split("/")
    parts += [pair.partition("=")[2] or pair for pair in url.query.split("&")]
    if url.username is not None:
        parts += [url.username, url.password or "", basic_credentials(url)]
    forms = {form for part in parts for form in (part, unquote(part), unquote_plus(part)) if form}
    for form in sorted(forms, key=len, reverse=True):
        is_short = len(form) < masking.MIN_VALUE_CHARS
        pattern = rf"(?<![^\W_]){re.escape(form)}(?![^\W_])" if is_short else re.escape(form)
        text = re.sub(pattern, masking.MASK, text)
    return text
