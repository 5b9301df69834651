"""Errors raised by executors. The type determines what the agent does with the task."""

from typing import TYPE_CHECKING

from swarmd.errors import SwarmError

if TYPE_CHECKING:  # supervisord imports this module
    from swarmd.api.conditions import StopReason


class ExecutorError(SwarmError):
    """Base class for executor errors."""


class RejectedError(ExecutorError):
    """The task can never run on this node. `swarmctl task ls` shows the message."""


class MissingPayloadError(RejectedError):
    """The controller was created without one of the task's secrets or configs."""


class TemporaryError(ExecutorError):
    """A transient failure. As in SwarmKit, the step is retried, but with backoff."""


class NotReadyError(TemporaryError):
    """A dependency is not available yet. This is normal and is not logged as a warning."""


class InProgressError(NotReadyError):
    """A long step continues in the background. The message is reported and the call is repeated."""


class AlreadyStartedError(ExecutorError):
    """The task was started earlier, so the caller should wait for it."""


class GoneError(ExecutorError):
    """The engine does not have the task, or no longer has it."""


class StoppedError(ExecutorError):
    """The task has exited, for a reason that its engine could not know in advance."""

    def __init__(self, reason: "StopReason") -> None:
        super().__init__(f"task: {reason.value}")
        self.reason = reason


class ExitError(ExecutorError):
    """The task ran and failed. `code` is its exit status, or 128 plus the signal number."""

    def __init__(self, code: int, reason: str = "") -> None:
        super().__init__(reason or f"task: non-zero exit ({code})")
        self.code = code


def killed_message(grace_seconds: float) -> str:
    return f"killed after the stop grace period ({grace_seconds:g}s)"
