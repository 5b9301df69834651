"""Format times, amounts and events for people. Times are local.

The daily commands import this module, so it must not load protobuf. It accepts a message either as
a protobuf object or as their JSON equivalent.
"""

import re
import time
from collections.abc import Iterable, Sequence
from typing import Any, Final

LITERAL_BRACES: Final = '{{"{{"}}'
"""The template that expands to two opening braces."""
_MAX_NAMES: Final = 3
_MAX_PORTS: Final = 10
_UNITS: Final = ((86400, "d"), (3600, "h"), (60, "min"))
_RELEASE_HINT: Final = (
    "The release is read-only: keep data in $DATA_DIRECTORY (data_directory: true), or list the"
    " directories for temporary files in artifact_writable"
)
_WRITE_ERROR: Final = (
    r"(?i)read-?only (file|database)|unable to open database|permission denied(?! for)"
    r"|EROFS|EACCES|SQLITE_(READONLY|CANTOPEN)"
)


def clock(at: float) -> str:
    """Format a time as "03:02:11", with the date unless it is today."""
    moment, now = time.localtime(at), time.localtime(time.time())
    date = "" if moment[:3] == now[:3] else "%b %d " if moment[0] == now[0] else "%Y-%m-%d "
    return time.strftime(f"{date}%H:%M:%S", moment)


def span(seconds: float) -> str:
    """Format a duration as "8 s", "12 min", "3 h" or "2 d"."""
    size, unit = next((item for item in _UNITS if seconds >= 2 * item[0]), (1, "s"))
    return f"{max(0, int(seconds // size))} {unit}"


def counted(number: int, thing: str) -> str:
    """Return a count with its noun, such as "1 task" or "2 tasks"."""
    return f"1 {thing}" if number == 1 else f"{number} {thing}s"


def listed(names: Sequence[str], limit: int = _MAX_NAMES) -> str:
    """Join the first few names."""
    more = len(names) - limit
    return f"{', '.join(names[:limit])} and {more} more" if more > 1 else ", ".join(names)


def brief_error(error: str) -> str:
    """Collapse an error to one line, shortening "task: non-zero exit (3)" to "exit 3"."""
    return re.sub(r"\btask: non-zero exit \((\d+)\)", r"exit \1", " ".join(error.split()))


def release_hint(output: Iterable[str], *, is_read_only: bool) -> list[str]:
    """Return advice if a program may have failed to write to its release."""
    has_error = is_read_only and any(re.search(_WRITE_ERROR, line) for line in output)
    return [_RELEASE_HINT] if has_error else []


def event_details(event: Any, at: float) -> str:
    """Describe a ProgramEvent that last occurred `at`, as in "exit 1 after 6 h: KeyError"."""
    entry = event.entry
    text = brief_error(entry.why)
    uptime = entry.tasks[0].uptime_seconds if entry.tasks else 0.0
    if event.count > 1:
        text = f"{text}, {event.count} times".removeprefix(", ")
        if at - event.first_at > 1:
            text += f" since {clock(event.first_at)}"
    elif text and uptime >= 1:
        text += f" after {span(uptime)}"
    return ": ".join(filter(None, (text, event.said)))


def unpublished_ports(opened: Sequence[str], closed: Sequence[str]) -> str:
    """Return text such as "6379 (not published, closed to other machines)", or ""."""
    return "; ".join(
        f"{listed(ports, _MAX_PORTS)} (not published, {state} to other machines)"
        for ports, state in ((opened, "open"), (closed, "closed"))
        if ports
    )
