"""Update objects while the manager is writing their status.

Every status write increments the object's version, which makes a pending update out of sequence.
This is a real conflict only if the spec has also changed; otherwise the update is retried.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from swarmd import api
from swarmd.api import option_support
from swarmd.ctl.client.connection import Control
from swarmd.errors import OutOfSequenceError

_MAX_RETRIES: Final = 10


async def update_service(
    control: Control, service: api.Service, request: api.UpdateServiceRequest
) -> api.UpdateServiceResponse:
    """Send an update for `service`, which is the version that the caller last read."""
    await option_support.check_managers(control.api.ListNodes, request.spec, service.spec)

    async def send(version: api.Version) -> Any:
        request.service_id = service.id
        request.service_version.CopyFrom(version)
        return await control.api.UpdateService(request)

    async def read() -> Any:
        response = await control.api.GetService(api.GetServiceRequest(service_id=service.id))
        return response.service

    response: api.UpdateServiceResponse = await send_update(
        send, read, service.meta.version, service.spec
    )
    return response


async def send_update(
    send: Callable[[api.Version], Awaitable[Any]],
    read: Callable[[], Awaitable[Any]],
    version: api.Version,
    spec: Any,
) -> Any:
    """Call `send`, retrying with the latest version as long as the stored spec equals `spec`."""
    from grpc import aio  # noqa: PLC0415 - deferred for startup time

    from swarmd.rpc.errors import from_rpc_error  # noqa: PLC0415 - deferred for startup time

    for _ in range(_MAX_RETRIES):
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
