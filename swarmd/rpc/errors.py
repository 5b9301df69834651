"""Conversion between SwarmError and gRPC status codes."""

import asyncio
import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from grpc import aio

from swarmd.common.logs import fields, get_logger
from swarmd.errors import (
    AlreadyExistsError,
    FailedPreconditionError,
    InvalidArgumentError,
    NoHttp2Error,
    NotFoundError,
    NotLeaderError,
    OutOfSequenceError,
    PermissionDeniedError,
    ResourceExhaustedError,
    Status,
    SwarmError,
    UnauthenticatedError,
    UnavailableError,
    UnimplementedError,
)
from swarmd.rpc.unsupported import missing_call_error

log = get_logger(__name__)

MANAGER_STOPPED: Final = "the manager stopped: check whether the change was made, then try again"
_CONNECTION_FAILED: Final = (
    "the connection to the manager was lost: check whether the change was made, then try again"
)
_TIMED_OUT: Final = "the manager did not respond in time; a requested change may still be made"
_CLASSES: Final[dict[Status, type[SwarmError]]] = {
    Status.INVALID_ARGUMENT: InvalidArgumentError,
    Status.NOT_FOUND: NotFoundError,
    Status.ALREADY_EXISTS: AlreadyExistsError,
    Status.PERMISSION_DENIED: PermissionDeniedError,
    Status.RESOURCE_EXHAUSTED: ResourceExhaustedError,
    Status.FAILED_PRECONDITION: FailedPreconditionError,
    Status.UNIMPLEMENTED: UnimplementedError,
    Status.UNAVAILABLE: UnavailableError,
    Status.UNAUTHENTICATED: UnauthenticatedError,
}
_NO_HTTP2: Final = "missing selected ALPN"  # see tunnel.py
# grpcio's messages when the server exits or is killed during a call.
_CONNECTION_LOST: Final = ("Cancelling all calls", "Socket closed")
# grpcio has no error code for a connection that breaks during a call, only these messages.
_CONNECTION_BROKEN: Final = re.compile(
    r"(Stream removed|recvmsg|sendmsg|ping timeout|keepalive (watchdog )?timeout|GOAWAY received"
    r"|Connection (reset|timed out)|Broken pipe|Received RST_STREAM|Endpoint closing|End of TCP)"
)
# grpcio quotes the reason in a GOAWAY with the code ENHANCE_YOUR_CALM.
_LIMIT_EXCEEDED: Final = re.compile(r"GOAWAY received; Error code: 11; Debug Text: ([^)]+)")
# Some invalid updates, such as a change of a service's mode, are also UNIMPLEMENTED.
_MISSING_CALL: Final = re.compile(r"unknown (?:service|method) /?(swarmd\.v1\.\S+)")
_TRANSPORT_STATUSES: Final = (Status.UNAVAILABLE, Status.UNKNOWN, Status.INTERNAL, Status.CANCELLED)
_OUT_OF_SEQUENCE: Final = str(OutOfSequenceError())
_NOT_LEADER: Final = str(NotLeaderError())


def is_status_lost(error: aio.AioRpcError) -> bool:
    """Return whether grpcio discarded a call's status, because a write failed before it arrived."""
    return "Internal error from Core" in (error.details() or "")


def to_status(method: str, error: Exception) -> tuple[Status, str]:
    """Return the status and message to send for a handler's exception.

    Anything other than a SwarmError is a bug. Its traceback is logged, and the caller receives
    INTERNAL with a generic message.
    """
    if isinstance(error, SwarmError):
        return error.status, str(error)
    log.error("call failed", extra=fields(method=method), exc_info=error)
    location = f"{method.lstrip('/')} ({type(error).__name__})"
    return Status.INTERNAL, f"internal error in {location}; the manager's log has details"


def from_rpc_error(error: aio.AioRpcError) -> SwarmError:
    """Reconstruct the server's exception from its status and message, as closely as possible."""
    status, message = Status(error.code().value[0]), error.details() or error.code().name
    if status is Status.UNAVAILABLE and _NO_HTTP2 in message:
        return NoHttp2Error()
    if status is Status.UNAVAILABLE and message == _NOT_LEADER:
        return NotLeaderError()
    if status is Status.UNIMPLEMENTED and (call := _MISSING_CALL.fullmatch(message)):
        return missing_call_error(call[1])
    if description := _describe_lost_connection(status, message):
        return UnavailableError(description)
    if status is Status.DEADLINE_EXCEEDED and message.lower() == "deadline exceeded":
        message = _TIMED_OUT
    if status is Status.UNKNOWN and message.endswith(_OUT_OF_SEQUENCE):
        return OutOfSequenceError()
    return from_status(status, message)


def _describe_lost_connection(status: Status, message: str) -> str | None:
    if status is Status.UNAVAILABLE and (limit := _LIMIT_EXCEEDED.search(message)):
        return f"{_CONNECTION_FAILED} ({limit[1]})"
    if status is Status.UNAVAILABLE and any(marker in message for marker in _CONNECTION_LOST):
        return MANAGER_STOPPED
    if status in _TRANSPORT_STATUSES and _CONNECTION_BROKEN.match(message):
        return _CONNECTION_FAILED
    return None


@contextmanager
def unavailable_if_closed(message: str) -> Iterator[None]:
    """Raise UnavailableError if another task closes the channel during a call.

    grpcio raises CancelledError in the tasks that wait for a response, which ends them silently.
    """
    try:
        yield
    except asyncio.CancelledError:
        task = asyncio.current_task()
        if task is not None and task.cancelling():
            raise
        raise UnavailableError(message) from None


def from_status(code: int, message: str) -> SwarmError:
    """Return the exception for a status code and message."""
    status = Status(code) if code <= max(Status) else Status.UNKNOWN
    error_class = _CLASSES.get(status, SwarmError)
    result = error_class.__new__(error_class, message)  # __init__ would format the message again
    if error_class is SwarmError:
        result.status = status
    return result
