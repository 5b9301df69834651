"""The --timeout option of the commands that start or stop a node."""

import time
from collections.abc import Callable
from typing import Any, Final

import click

from swarmd.cli.options import is_explicit
from swarmd.ctl.command_line.timeouts import Timeout

NO_TIMEOUT: Final = 14 * 86400.0  # finite, because subprocess and threading reject infinity


def shutdown_deadline(timeout: float) -> float:
    """Return the deadline for stopping tasks: none, unless --timeout was given."""
    explicit = is_explicit(click.get_current_context(), "timeout")
    return time.monotonic() + (timeout if explicit else NO_TIMEOUT)


def timeout_option(seconds: float, condition: str) -> Callable[[Any], Any]:
    return click.option(
        "--timeout",
        type=Timeout(),
        callback=lambda _ctx, _param, value: min(NO_TIMEOUT, value),
        default=seconds,
        show_default=True,
        help=f"Seconds, or a duration such as 5m, to wait until {condition}.",
    )
