"""Change an object whose status the manager may write meanwhile.

The version that an update names moves with every such write. Only where somebody else has changed
the spec since it was read is that a conflict; else the same is sent again.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.errors import OutOfSequenceError

_TRIES: Final = 10


async def update_service(
    control: Control, found: api.Service, request: api.UpdateServiceRequest
) -> api.UpdateServiceResponse:
    """Send it for the service as it was found."""

    async def send(version: api.Version) -> Any:
        request.service_id = found.id
        request.service_version.CopyFrom(version)
        return await control.api.UpdateService(request)

    async def read() -> Any:
        reply = await control.api.GetService(api.GetServiceRequest(service_id=found.id))
        return reply.service

    reply: api.UpdateServiceResponse = await send_update(send, read, found.meta.version, found.spec)
    return reply


async def send_update(
    send: Callable[[api.Version], Awaitable[Any]],
    read: Callable[[], Awaitable[Any]],
    version: api.Version,
    spec: Any,
) -> Any:
    """The answer to an update of what had this version and spec when it was read."""
    from grpc import aio  # noqa: PLC0415  lists do without it

    from swarmd.rpc.errors import from_rpc_error  # noqa: PLC0415  lists do without it

    for _ in range(_TRIES):
        try:
            return await send(version)
        except aio.AioRpcError as error:
            if not isinstance(from_rpc_error(error), OutOfSequenceError):
                raise
            current = await read()
            if current.spec != spec:
                raise
            version = current.meta.version
    return await send(version)
