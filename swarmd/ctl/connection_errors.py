"""The errors of a lost connection to a manager, whether it is local or remote."""

from swarmd.errors import UnavailableError


class ReconnectError(UnavailableError):
    """No manager responded while the command waited for one."""


def is_disconnected(error: Exception) -> bool:
    """Return whether an error means that the manager is unreachable."""
    from grpc import aio  # noqa: PLC0415 - deferred for startup time

    from swarmd.rpc.errors import from_rpc_error  # noqa: PLC0415

    cause = from_rpc_error(error) if isinstance(error, aio.AioRpcError) else error
    return isinstance(cause, UnavailableError)
