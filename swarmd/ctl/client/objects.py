"""Change objects of any kind, with errors that name the object."""

import contextlib
from collections.abc import Callable, Iterator
from typing import Any

from grpc import aio

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.errors import InvalidArgumentError, OutOfSequenceError, Status, SwarmError
from swarmd.rpc.errors import from_rpc_error

Reporter = Callable[[str], object]


class ConflictError(SwarmError):
    """A simultaneous deployment may have created or changed the same object."""


async def call_for_kind(control: Control, verb: str, kind: str, **fields: Any) -> Any:
    type_name = kind.capitalize()
    request = getattr(api, f"{verb}{type_name}Request")(**fields)
    return await getattr(control.api, f"{verb}{type_name}")(request)


@contextlib.contextmanager
def wrap_rpc_error(verb: str, kind: str, name: str) -> Iterator[None]:
    """Convert an RPC error to a SwarmError that names the failed operation and object."""
    try:
        yield
    except aio.AioRpcError as error:
        cause = from_rpc_error(error)
        message = f"failed to {verb} {kind} {name}: {cause}"
        if cause.status is Status.INVALID_ARGUMENT:
            raise InvalidArgumentError(message) from error
        if cause.status is Status.ALREADY_EXISTS or isinstance(cause, OutOfSequenceError):
            raise ConflictError(message) from error
        raise SwarmError(message) from error
