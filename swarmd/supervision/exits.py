"""The ends of processes: to wait for one, and to name it."""

import contextlib
import os
import re
import select
import signal
from typing import Final

from swarmd.clock import wait_readable
from swarmd.system import libc


async def wait_for_exit(pid: int) -> None:
    """Return when no process of this id runs, at once where none did.

    By a descriptor of the process, not by asking again and again. A child stays a zombie until it
    is waited for, so its id means nobody else meanwhile.
    """
    try:
        descriptor = libc.pidfd_open(pid)
    except ProcessLookupError:
        return
    try:
        await wait_readable(descriptor)
    finally:
        os.close(descriptor)


def has_exited(pid: int) -> bool:
    """Whether no process of this id runs; a zombie, that nobody waited for yet, does not."""
    try:
        descriptor = libc.pidfd_open(pid)
    except ProcessLookupError:
        return True
    try:
        return bool(select.select([descriptor], [], [], 0)[0])
    finally:
        os.close(descriptor)


_PLACE: Final = re.compile(r'\s*File "(.+)", line (\d+)')


def last_error(said: str) -> str:
    """The last line that a Python program wrote, and where that happened if it is a traceback's."""
    lines = [line for line in said.splitlines() if line.strip()]
    if not lines:
        return ""
    begin = max((at for at, one in enumerate(lines) if one.startswith("Traceback")), default=None)
    places = [] if begin is None else list(filter(None, map(_PLACE.match, lines[begin:])))
    if not places or _PLACE.match(lines[-1]):
        return lines[-1]
    return f"{lines[-1]} ({places[-1][1]}, line {places[-1][2]})"


def describe_exit(status: int) -> str:
    """The end of a process for people: a minus stands for a signal."""
    if status >= 0:
        return f"exit status {status}"
    name = f"signal {-status}"
    with contextlib.suppress(ValueError):
        name = signal.Signals(-status).name
    return f"killed by {name}"
