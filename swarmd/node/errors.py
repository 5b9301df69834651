"""The exceptions that Node raises.

FailedPreconditionError
├─ NodeNotStartedError     stop before start
├─ NodeStartedError        a second start
└─ NodeStoppedError        start after stop
SwarmError
├─ NodeKilledError         the node was killed instead of stopping gracefully
└─ NodeBrokenError         an internal error stopped the node
"""

from swarmd.errors import FailedPreconditionError, SwarmError


class NodeNotStartedError(FailedPreconditionError):
    def __init__(self) -> None:
        super().__init__("the node was not started")


class NodeStartedError(FailedPreconditionError):
    def __init__(self) -> None:
        super().__init__("the node was already started")


class NodeStoppedError(FailedPreconditionError):
    def __init__(self) -> None:
        super().__init__("the node was stopped")


class NodeKilledError(SwarmError):
    def __init__(self) -> None:
        super().__init__("killed by a second signal before the subprocesses had stopped")


class NodeBrokenError(SwarmError):
    """An unexpected exception. The traceback was logged and the subprocesses were killed."""
