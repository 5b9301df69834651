"""The errors for a call that the manager does not have, or that a leader of 0.8.0 refuses."""

from typing import Final

from swarmd.errors import FailedPreconditionError, UnimplementedError

_JOINING: Final = (
    "no service was changed, because a leader of swarmd 0.8.0 refuses this while a manager joins:"
    " try again when `swarmctl node ls` shows every manager as ready"
)


def missing_call_error(call: str) -> UnimplementedError:
    return UnimplementedError(
        f"the manager does not support {call}: if it runs Docker Engine, use `docker` instead;"
        " if it runs an older swarmd, upgrade it and run `swarmd restart`"
    )


def joining_error() -> FailedPreconditionError:
    """Return the error for a leader that takes a manager without a description for an old one."""
    return FailedPreconditionError(_JOINING)
