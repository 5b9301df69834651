"""Call metadata with which a client describes itself for the revision history.

The description is not verified. It does not affect what a client may do.
"""

from collections.abc import Iterable
from typing import Any, Final

from google.protobuf.message import DecodeError

from swarmd import api

_KEY: Final = "swarmd-origin-bin"
_MAX_BYTES: Final = 512
_MAX_CHARS: Final = 60  # fits two fields into _MAX_BYTES in any script


def encode(
    author: str, client: str = "", *, deploys_stack: bool = False, batch: str = ""
) -> tuple[str, bytes]:
    """Return the metadata entry for the fields of `Service.Origin`."""
    author, client = (
        text[:_MAX_CHARS].encode(errors="replace").decode() for text in (author, client)
    )
    origin = api.Service.Origin(
        author=author, client=client, deploys_stack=deploys_stack, batch=batch
    )
    return _KEY, origin.SerializeToString()


def decode(metadata: Iterable[tuple[str, Any]]) -> api.Service.Origin:
    """Return the origin in a call's metadata. It is empty if there is no valid one."""
    for key, value in metadata:
        if key == _KEY and len(value) <= _MAX_BYTES:
            try:
                return api.Service.Origin.FromString(value)
            except DecodeError:
                break
    return api.Service.Origin()
