"""Encode the messages in cache files with a checksum, so that damage is not mistaken for data.

The checksum is a leading field. The stored files of early releases have none.
"""

import zlib
from collections.abc import Callable
from pathlib import Path
from typing import Final, TypeVar

from google.protobuf.message import DecodeError, Message

from swarmd.common.logs import fields, get_logger

log = get_logger(__name__)
_M = TypeVar("_M", bound=Message)
_TAG: Final = b"\xc5\x3e"  # field 1000, fixed32
_HEADER_BYTES: Final = 6


def encode(message: Message) -> bytes:
    """Return the content of a cache file."""
    body = message.SerializeToString()
    return _TAG + _checksum(body) + body


def load(kind: type[_M], path: Path, read: Callable[[], bytes]) -> _M | None:
    """Return the file's message, or an empty one if it is missing. Log damage and return None."""
    try:
        data = read()
        checksum, body = data[len(_TAG) : _HEADER_BYTES], data[_HEADER_BYTES:]
        if checksum == _checksum(body):
            return kind.FromString(body)
        if not data.startswith(_TAG):
            return kind.FromString(data)
        reason = "wrong checksum"
    except FileNotFoundError:
        return kind()
    except (OSError, DecodeError) as error:
        reason = str(error)
    log.warning("ignoring a damaged cache file", extra=fields(file=path, reason=reason))
    return None


def _checksum(body: bytes) -> bytes:
    return zlib.crc32(body).to_bytes(4, "little")
