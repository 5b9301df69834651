"""Download an artifact over HTTP or HTTPS."""

import base64
import hashlib
import re
import time
import zlib
from collections.abc import Iterable, Iterator, Mapping
from contextlib import closing
from pathlib import Path
from typing import Final, NamedTuple
from urllib.parse import urlsplit

import urllib3

from swarmd.features.artifacts import http_requests, limits
from swarmd.features.artifacts.http_requests import TransientError
from swarmd.features.artifacts.incoming import ChecksumError, IncomingFile
from swarmd.features.artifacts.limits import ArtifactError

RETRY: Final = urllib3.Retry(total=4, backoff_factor=0.5, backoff_jitter=1.0)
_MAX_WAIT_SECONDS: Final = 60.0  # in total, for all Retry-After headers
_MIN_PROGRESS_BYTES: Final = 1024  # per stall period
_HEADER: Final = re.compile(r"([A-Za-z0-9-]+): +(\S.*)")
_ENCODINGS: Final = {"gzip": b"\x1f", "x-gzip": b"\x1f", "deflate": b"\x78"}  # the first byte
_GZIP_OR_ZLIB: Final = zlib.MAX_WBITS | 32


class Chunk(NamedTuple):
    """A part of a download. `size` is the announced total, or 0."""

    data: bytes
    received: int
    size: int
    is_encoded: bool = False
    """Whether the server sent it with a `Content-Encoding`."""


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
    url: str,
    credentials: Mapping[str, str],
    stall_seconds: float = limits.STALL_SECONDS,
    *,
    decode: bool | None = None,
) -> Iterator[Chunk]:
    """Yield the content of a URL, or raise ArtifactError. Temporary failures are retried.

    The `credentials` headers are only sent to the URL's own scheme, host and port. `decode` selects
    whether a `Content-Encoding` is removed; by default it is, except from a gzip file.
    """
    chunks = _retry(url, credentials, stall_seconds)
    return _decode(chunks) if (not _is_gzip_file(url) if decode is None else decode) else chunks


def save(url: str, credentials: Mapping[str, str], path: Path) -> Iterator[Chunk]:
    """Download to a file that is named after its digest, and yield the progress.

    With a `Content-Encoding`, the digest may be that of the encoded or of the decoded content.
    """
    for is_last, decode in enumerate((not _is_gzip_file(url), _is_gzip_file(url))):
        is_encoded = False
        with IncomingFile(path) as file:
            for chunk in download(url, credentials, decode=decode):
                file.write(chunk.data, chunk.size)
                is_encoded = chunk.is_encoded
                yield chunk
            try:
                file.commit()
            except ChecksumError:
                if is_last or not is_encoded:
                    raise
            else:
                return


def _is_gzip_file(url: str) -> bool:
    """Return whether a gzip `Content-Encoding` would describe the file, not its transfer."""
    return urlsplit(url).path.lower().endswith((".gz", ".tgz"))


def _retry(url: str, credentials: Mapping[str, str], stall_seconds: float) -> Iterator[Chunk]:
    """Yield each byte once. A new attempt must repeat the bytes that were already yielded."""
    retry, waited = RETRY, 0.0
    yielded, yielded_hash = 0, hashlib.sha256()
    while True:
        repeated_hash, received = hashlib.sha256(), 0
        try:
            for chunk in _attempt(url, credentials, stall_seconds):
                repeated = max(yielded - received, 0)
                repeated_hash.update(chunk.data[:repeated])
                if 0 < repeated <= len(chunk.data):
                    _check_unchanged(is_same=repeated_hash.digest() == yielded_hash.digest())
                yielded_hash.update(data := chunk.data[repeated:])
                yielded, received = yielded + len(data), chunk.received
                yield chunk._replace(data=data)
        except TransientError as error:
            if not retry.total:
                raise ArtifactError(f"{error} ({len(retry.history) + 1} attempts)") from error
            if (waited := waited + error.retry_after) > _MAX_WAIT_SECONDS:
                raise ArtifactError(f"{error}; try again in {error.retry_after:.0f} s") from error
            retry = retry.increment()
            time.sleep(max(error.retry_after, retry.get_backoff_time()))
        else:
            _check_unchanged(is_same=received == yielded)
            return


def _check_unchanged(*, is_same: bool) -> None:
    if not is_same:
        raise ArtifactError("the file changed on the server during the download; try again")


def _attempt(url: str, credentials: Mapping[str, str], stall_seconds: float) -> Iterator[Chunk]:
    with (
        http_requests.translate_errors(stall_seconds),
        closing(http_requests.get(url, credentials, stall_seconds)) as response,
    ):
        yield from _read(response, stall_seconds)


def _read(response: urllib3.BaseHTTPResponse, stall_seconds: float) -> Iterator[Chunk]:
    size, received = response.length_remaining or 0, 0
    limits.check_size(size)
    magic = _ENCODINGS.get(response.headers.get("Content-Encoding", "").strip().lower(), ())
    recent_bytes, recent_seconds, is_encoded = 0, 0.0, False
    while True:
        start = time.monotonic()
        if not (data := response.read1(limits.CHUNK_BYTES, decode_content=False)):
            break
        is_encoded = is_encoded if received else data.startswith(magic)
        received += len(data)
        limits.check_size(received)
        recent_bytes += len(data)
        recent_seconds += time.monotonic() - start
        if recent_bytes >= _MIN_PROGRESS_BYTES:
            recent_bytes, recent_seconds = 0, 0.0
        elif recent_seconds > stall_seconds:
            raise TimeoutError
        yield Chunk(data, received, size, is_encoded)
    if received < size:
        raise TransientError(f"the download was truncated after {received} of {size} bytes")


def _decode(chunks: Iterable[Chunk]) -> Iterator[Chunk]:
    """Remove the `Content-Encoding`. urllib3's decoder would accept truncated content."""
    decoder, size = None, 0
    for chunk in chunks:
        if not chunk.is_encoded:
            yield chunk
            continue
        pending = chunk.data
        while pending:
            if decoder is None or decoder.eof:  # gzip allows several members
                decoder = zlib.decompressobj(_GZIP_OR_ZLIB)
            try:
                data = decoder.decompress(pending, limits.CHUNK_BYTES)
            except zlib.error as error:
                raise ArtifactError(f"the download's compression is damaged: {error}") from error
            limits.check_size(size := size + len(data))
            pending = decoder.unused_data or decoder.unconsumed_tail
            yield chunk._replace(data=data)
    if decoder is not None and not decoder.eof:
        raise ArtifactError("the download was truncated")
