"""Wait for a manager after a stream's connection was lost."""

import time
from typing import Final

import click

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.ctl.connection_errors import ReconnectError, is_disconnected

RECONNECT_SECONDS: Final = 60.0
"""How long a command that follows a stream or a deployment waits for a manager."""
_POLL_SECONDS: Final = 0.5


async def wait_for_manager(control: Control, error: Exception) -> None:
    """Return once a manager responds. Raise `error` again if it is not a connection error."""
    import asyncio  # noqa: PLC0415 - deferred for startup time

    from grpc import aio  # noqa: PLC0415

    if not is_disconnected(error):
        raise error
    click.echo(f"Waiting up to {RECONNECT_SECONDS:g} s for a manager", err=True)
    deadline = time.monotonic() + RECONNECT_SECONDS
    request = api.ListServicesRequest(filters=api.ListServicesRequest.Filters(names=["-"]))
    while time.monotonic() < deadline:
        await asyncio.sleep(_POLL_SECONDS)
        try:
            await control.api.ListServices(request)
        except aio.AioRpcError as failure:
            if not is_disconnected(failure):
                raise
        else:
            return
    raise ReconnectError(f"no manager has responded for {RECONNECT_SECONDS:g} s") from error
