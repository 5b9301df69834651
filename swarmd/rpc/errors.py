"""SwarmError to gRPC status and back, in one place."""

from typing import Final

from grpc import aio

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
from swarmd.logs import fields, get_logger

log = get_logger(__name__)

MANAGER_STOPPED: Final = "the manager ended meanwhile: look whether it happened, and try again"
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
_NO_HTTP2: Final = (
    "missing selected ALPN"  # grpcio requires ALPN, Go's clients did not: see tunnel.py
)
# grpcio's words where a manager ended, by itself or killed, with the call under way.
_CUT_SHORT: Final = ("Cancelling all calls", "Socket closed")
_OUT_OF_SEQUENCE: Final = str(OutOfSequenceError())
_NOT_LEADER: Final = str(NotLeaderError())


def to_status(method: str, error: Exception) -> tuple[Status, str]:
    """What the caller is told of an error that a handler raised.

    An error that is no SwarmError is our own mistake: the caller gets INTERNAL and one sentence,
    the log gets the traceback.
    """
    if isinstance(error, SwarmError):
        return error.status, str(error)
    log.error("call failed", extra=fields(method=method), exc_info=error)
    where = f"{method.lstrip('/')} ({type(error).__name__})"
    return Status.INTERNAL, f"internal error in {where}; the manager's log has details"


def from_rpc_error(error: aio.AioRpcError) -> SwarmError:
    """The error that the far side raised, as near as its status and sentence tell."""
    status, sentence = Status(error.code().value[0]), error.details() or error.code().name
    if status is Status.UNAVAILABLE and _NO_HTTP2 in sentence:
        return NoHttp2Error()
    if status is Status.UNAVAILABLE and sentence == _NOT_LEADER:
        return NotLeaderError()
    if status is Status.UNAVAILABLE and any(words in sentence for words in _CUT_SHORT):
        return UnavailableError(MANAGER_STOPPED)
    if status is Status.UNKNOWN and sentence.endswith(_OUT_OF_SEQUENCE):
        return OutOfSequenceError()
    kind = _CLASSES.get(status, SwarmError)
    result = kind.__new__(kind, sentence)  # some classes build their sentence; this one is built
    if kind is SwarmError:
        result.status = status
    return result
