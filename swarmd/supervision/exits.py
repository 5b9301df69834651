"""Describe how processes have exited."""

import contextlib
import re
import signal
from typing import Final

_FRAME: Final = re.compile(r'\s*File "(.+)", line (\d+)')


def last_error(output: str) -> str:
    """Return the last line of a program's output, with the source location for a traceback."""
    lines = [line for line in output.splitlines() if line.strip()]
    if not lines:
        return ""
    start = max(
        (index for index, line in enumerate(lines) if line.startswith("Traceback")), default=None
    )
    frames = [] if start is None else list(filter(None, map(_FRAME.match, lines[start:])))
    if not frames or _FRAME.match(lines[-1]):
        return lines[-1]
    return f"{lines[-1]} ({frames[-1][1]}, line {frames[-1][2]})"


def describe_exit(status: int) -> str:
    """Describe an exit status. A negative value is a signal number."""
    if status >= 0:
        return f"exit status {status}"
    name = f"signal {-status}"
    with contextlib.suppress(ValueError):
        name = signal.Signals(-status).name
    return f"killed by {name}"
