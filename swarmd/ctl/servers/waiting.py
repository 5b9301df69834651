"""Repeat requests while managers and hosts restart."""

import asyncio
import signal
import time
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, TypeVar

import click
from grpc import StatusCode, aio

from swarmd.ctl.connection_errors import is_disconnected
from swarmd.ctl.output.table import printable
from swarmd.errors import SwarmError, UnavailableError

POLL_SECONDS: Final = 1.0
_NOTICE_SECONDS: Final = 15.0
_Result = TypeVar("_Result")


def report(line: str) -> None:
    """Print a step of the current node."""
    click.echo(printable(f"  {line}"), err=True)


def listed(heading: str, lines: Sequence[str]) -> str:
    return "\n  ".join((f"{heading}:", *lines))


def describe_outage(error: aio.AioRpcError | UnavailableError) -> str:
    """Describe an error that a restart can cause. Raise any other again."""
    if isinstance(error, UnavailableError):
        return str(error)
    codes = (StatusCode.DEADLINE_EXCEEDED, StatusCode.CANCELLED)
    if not (is_disconnected(error) or error.code() in codes):
        raise error
    return "no manager responds"


async def retry(request: Callable[[], Awaitable[_Result]], seconds: float) -> _Result:
    """Repeat an idempotent request until it gets a response, or raise SwarmError."""
    deadline = time.monotonic() + seconds
    while True:
        try:
            return await request()
        except (aio.AioRpcError, UnavailableError) as error:
            problem = describe_outage(error)
            if time.monotonic() > deadline:
                raise SwarmError(f"timed out after {seconds:g} s: {problem}") from error
        await asyncio.sleep(POLL_SECONDS)


async def wait_until_clear(
    find_problems: Callable[[], Awaitable[Sequence[str]]],
    seconds: float,
    stable_seconds: float = 0,
    *,
    quiet: bool = False,
) -> None:
    """Wait until there has been no problem for `stable_seconds`, or raise SwarmError."""
    started_at = noticed_at = failed_at = time.monotonic()
    notice = ""
    while True:
        try:
            problems = await find_problems()
        except (aio.AioRpcError, UnavailableError) as error:
            problems = [describe_outage(error)]
        now = time.monotonic()
        if problems:
            failed_at = now
            if now - started_at > seconds:
                raise SwarmError(listed(f"timed out after {seconds:g} s", problems))
            if not quiet and now - noticed_at > _NOTICE_SECONDS and problems[0] != notice:
                notice, noticed_at = problems[0], now
                report(f"waiting: {notice.splitlines()[0]}")
        elif now - failed_at >= stable_seconds:
            return
        await asyncio.sleep(POLL_SECONDS)


def confirm() -> bool:
    """Ask whether to continue. Without an answer, return False."""
    # asyncio's handler would postpone Ctrl+C until the prompt returns.
    handler = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        return click.confirm("Continue?", err=True)
    except click.Abort:
        click.echo(err=True)
        return False
    finally:
        signal.signal(signal.SIGINT, handler)
