"""The agent's copy of where services are, read again each time that it was replaced."""

import asyncio
import contextlib
import ctypes
import os
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final

from google.protobuf.message import DecodeError

from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.logs import fields, get_logger

log = get_logger(__name__)
_MOVED_HERE: Final = 0x80  # inotify's word for a file that was given its name
_ROOM: Final = 4096
_libc = ctypes.CDLL(None, use_errno=True)


def read_discovery(path: Path) -> FollowResponse | None:
    """None where it cannot be read: what was known before is better than nothing."""
    try:
        return FollowResponse.FromString(path.read_bytes())
    except FileNotFoundError:
        return FollowResponse()
    except (OSError, DecodeError) as error:
        log.warning("cannot read where services are", extra=fields(file=path, reason=error))
        return None


@contextlib.contextmanager
def watch_file(path: Path, changed: Callable[[], None]) -> Iterator[None]:
    """Call `changed` from the event loop each time that a file is put at the path; or OSError."""
    watch = _libc.inotify_init1(os.O_NONBLOCK | os.O_CLOEXEC)
    if watch < 0:
        raise _last_error(path)
    loop = asyncio.get_running_loop()

    def take() -> None:
        events = os.read(watch, _ROOM)
        if path.name.encode() + b"\0" in events:
            changed()

    try:
        if _libc.inotify_add_watch(watch, os.fsencode(path.parent), _MOVED_HERE) < 0:
            raise _last_error(path)
        loop.add_reader(watch, take)
        yield
    finally:
        loop.remove_reader(watch)
        os.close(watch)


def _last_error(path: Path) -> OSError:
    number = ctypes.get_errno()
    return OSError(number, os.strerror(number), str(path.parent))
