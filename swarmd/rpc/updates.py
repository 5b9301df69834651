"""Update objects while the manager is writing their status.

Every status write increments the object's version, which makes a pending update out of sequence.
This is a real conflict only if the spec has also changed; otherwise the update is retried.
"""

from collections.abc import Awaitable, Callable
from typing import Any, Final

from swarmd import api
from swarmd.errors import OutOfSequenceError

_MAX_RETRIES: Final = 10
Call = Callable[[str, Any], Awaitable[Any]]
"""A function that sends a request to the named method of the control API."""


async def update_object(
    call: Call, current: api.Cluster | api.Node | api.Service | api.Volume, request: Any
) -> Any:
    """Send an update for `current`, which is the unmodified object that the caller last read.

    The object's ID and version are added to `request`.
    """
    title = type(current).__name__
    kind = title.lower()
    setattr(request, f"{kind}_id", current.id)

    async def send(version: api.Version) -> Any:
        getattr(request, f"{kind}_version").CopyFrom(version)
        return await call(f"Update{title}", request)

    async def read() -> Any:
        get_request = getattr(api, f"Get{title}Request")(**{f"{kind}_id": current.id})
        return getattr(await call(f"Get{title}", get_request), kind)

    return await send_update(send, read, current.meta.version, current.spec)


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
