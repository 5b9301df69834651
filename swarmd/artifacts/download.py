"""Download an artifact over HTTP or HTTPS."""

import base64
import http.client
import re
import time
import urllib.error
import urllib.request
from collections.abc import Iterator, Mapping
from contextlib import closing
from http import HTTPStatus
from typing import Final, NamedTuple
from urllib.parse import urljoin, urlsplit

from swarmd import __version__
from swarmd.artifacts import limits
from swarmd.artifacts.limits import ArtifactError

_MAX_REDIRECTS: Final = 10
_REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
_DEFAULT_PORTS: Final = {"http": 80, "https": 443}
_MIN_PROGRESS_BYTES: Final = 1024  # per stall period
_HEADER: Final = re.compile(r"([A-Za-z0-9-]+): +(\S.*)")


class Chunk(NamedTuple):
    """A part of a download. `size` is the announced total, or 0."""

    data: bytes
    received: int
    size: int


def credential_headers(secret: bytes) -> dict[str, str]:
    """Convert a token, USER:PASSWORD or `Name: value` lines to request headers."""
    lines = secret.decode("latin-1").strip().replace("\r\n", "\n").split("\n")
    is_text = all(line.isascii() and line.isprintable() for line in lines)
    headers = [match for line in lines if (match := _HEADER.fullmatch(line))]
    if is_text and len(headers) == len(lines):
        return {header[1]: header[2] for header in headers}
    if len(lines) == 1 and ":" in lines[0]:
        return {"Authorization": f"Basic {base64.b64encode(secret.strip()).decode()}"}
    if is_text and len(lines) == 1 and lines[0] and " " not in lines[0]:
        return {"Authorization": f"Bearer {lines[0]}"}
    raise ArtifactError('the secret must contain a token, USER:PASSWORD or "Header: value" lines')


def download(
    url: str, credentials: Mapping[str, str], stall_seconds: float = limits.STALL_SECONDS
) -> Iterator[Chunk]:
    """Yield the content of a URL, or raise ArtifactError.

    The `credentials` headers are only sent to the URL's own scheme, host and port.
    """
    try:
        with closing(_open(url, credentials, stall_seconds)) as response:
            yield from _read(response, stall_seconds)
    except (OSError, ValueError, http.client.HTTPException) as error:
        cause = error.reason if isinstance(error, urllib.error.URLError) else error
        if isinstance(cause, TimeoutError):
            raise ArtifactError(f"the download stalled for {stall_seconds:g} s") from error
        if isinstance(cause, http.client.IncompleteRead):
            raise ArtifactError("the download was truncated") from error
        reason = getattr(cause, "strerror", None) or cause
        raise ArtifactError(f"the download failed: {reason}") from error


def _open(url: str, credentials: Mapping[str, str], timeout: float) -> http.client.HTTPResponse:
    opener = urllib.request.OpenerDirector()  # without the handlers for files, FTP and redirects
    opener.add_handler(urllib.request.ProxyHandler())
    opener.add_handler(urllib.request.HTTPHandler())
    opener.add_handler(urllib.request.HTTPSHandler())
    origin = _origin(url)
    for _ in range(_MAX_REDIRECTS + 1):
        sent = credentials if _origin(url) == origin else {}
        headers = {"User-Agent": f"swarmd/{__version__}", **sent}
        request = urllib.request.Request(url, headers=headers)  # noqa: S310 - only HTTP and HTTPS
        response: http.client.HTTPResponse = opener.open(request, timeout=timeout)
        if response.status == HTTPStatus.OK:
            return response
        response.close()
        if response.status not in _REDIRECTS or "Location" not in response.headers:
            raise ArtifactError(_describe_status(url, response.status, has_credentials=bool(sent)))
        url = _redirect_target(url, response.headers["Location"])
    raise ArtifactError(f"the server redirected more than {_MAX_REDIRECTS} times")


def _origin(url: str) -> tuple[str, str | None, int]:
    parts = urlsplit(url)
    return parts.scheme, parts.hostname, parts.port or _DEFAULT_PORTS[parts.scheme]


def _redirect_target(url: str, location: str) -> str:
    target = urljoin(url, location)
    old, new = urlsplit(url).scheme, urlsplit(target).scheme
    if new not in (old, "https"):
        raise ArtifactError(f"refusing a redirect from {old} to {new}")
    return target


def _describe_status(url: str, status: int, *, has_credentials: bool) -> str:
    message = (
        f"{urlsplit(url).netloc} returned HTTP {status} {http.client.responses.get(status, '')}"
    )
    if status not in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
        return message.strip()
    if has_credentials:
        return f"{message}; check the credentials in the secret"
    return f"{message}; --artifact-secret provides credentials for the URL's own host"


def _read(response: http.client.HTTPResponse, stall_seconds: float) -> Iterator[Chunk]:
    size, received = response.length or 0, 0
    limits.check_size(size)
    recent_bytes, recent_seconds = 0, 0.0
    while True:
        start = time.monotonic()
        if not (data := response.read1(limits.CHUNK_BYTES)):
            break
        received += len(data)
        limits.check_size(received)
        recent_bytes += len(data)
        recent_seconds += time.monotonic() - start
        if recent_bytes >= _MIN_PROGRESS_BYTES:
            recent_bytes, recent_seconds = 0, 0.0
        elif recent_seconds > stall_seconds:
            raise TimeoutError
        yield Chunk(data, received, size)
    if received < size:
        raise ArtifactError(f"the download was truncated after {received} of {size} bytes")
