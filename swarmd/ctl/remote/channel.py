"""A gRPC channel to a remote manager."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from grpc import aio

from swarmd.ctl.connection_errors import ReconnectError, is_disconnected
from swarmd.ctl.remote.relay import Relay
from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.channel_options import OPTIONS


@contextlib.asynccontextmanager
async def dial_relay(relay: Relay) -> AsyncIterator[aio.Channel]:
    """Open a channel through the relay, and add the cause to errors that SSH causes.

    SSH authenticates the manager, so the channel needs no TLS. It can therefore reconnect to
    another manager, which has a different certificate.
    """
    await asyncio.wrap_future(relay.ready)
    try:
        async with aio.insecure_channel(f"unix:{relay.path}", OPTIONS) as channel:
            yield channel
    except (SwarmError, aio.AioRpcError) as error:
        if not relay.problem or not is_disconnected(error):
            raise
        advice = "check whether the change was made, then try again"
        raise UnavailableError(
            f"{relay.problem}\n{error if isinstance(error, ReconnectError) else advice}"
        ) from error
