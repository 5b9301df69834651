"""Wait for a manager after the connection was lost."""

import contextlib
import time
from collections.abc import Awaitable, Callable
from typing import TypeVar

import click

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.ctl.connection_errors import ReconnectError, is_disconnected
from swarmd.ctl.deployment_calls import POLL_SECONDS, RECONNECT_SECONDS
from swarmd.errors import SwarmError

_T = TypeVar("_T")


async def wait_for_manager(control: Control, error: Exception) -> None:
    """Return once a manager responds. Raise `error` again if it is not a connection error."""
    import asyncio  # noqa: PLC0415 - deferred for startup time

    from grpc import aio  # noqa: PLC0415

    if not is_disconnected(error):
        raise error
    click.echo(f"Waiting up to {RECONNECT_SECONDS:g} s for swarmd", err=True)
    deadline = time.monotonic() + RECONNECT_SECONDS
    request = api.ListServicesRequest(filters=api.ListServicesRequest.Filters(names=["-"]))
    while time.monotonic() < deadline:
        await asyncio.sleep(POLL_SECONDS)
        try:
            await control.api.ListServices(request)
        except aio.AioRpcError as failure:
            if not is_disconnected(failure):
                raise
        else:
            return
    raise ReconnectError(f"swarmd has not responded for {RECONNECT_SECONDS:g} s") from error


async def reconnecting(control: Control, read: Callable[[], Awaitable[_T]]) -> _T:
    """Make a call that is safe to repeat, across a restart of the manager."""
    while True:
        try:
            return await read()
        except Exception as error:  # noqa: BLE001 - raised again unless the connection was lost
            await wait_for_manager(control, error)


def optional() -> contextlib.AbstractContextManager[None]:
    """Skip advice that cannot be fetched, so that it never changes the exit status of a change."""
    from grpc import aio  # noqa: PLC0415 - deferred for startup time

    return contextlib.suppress(aio.AioRpcError, SwarmError)
