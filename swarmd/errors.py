"""The exception hierarchy and exit statuses. Each exception class maps to a gRPC status.

SwarmError
├─ InvalidArgumentError        invalid input; the message names the field
│  └─ InvalidOptionError
├─ NotFoundError               the object does not exist
├─ AlreadyExistsError          a name or ID is in use
│  └─ NameConflictError
├─ FailedPreconditionError     the request is not allowed in the current state
├─ OutOfSequenceError          the object changed since it was read
├─ UnimplementedError          the feature is not supported
├─ PermissionDeniedError       the client's certificate does not permit the request
├─ UnauthenticatedError        the client presented no valid certificate
├─ UnavailableError            a temporary failure; retry, or use another manager
│  ├─ NotLeaderError
│  └─ NoHttp2Error
├─ ResourceExhaustedError      a limit was reached
│  └─ TooLargeError
├─ CorruptStateError           a state file is damaged; the message names the file
└─ CannotBootError             a permanent startup failure, such as a port conflict
"""

import enum


class Status(enum.IntEnum):
    """gRPC status codes."""

    OK = 0
    CANCELLED = 1
    UNKNOWN = 2
    INVALID_ARGUMENT = 3
    DEADLINE_EXCEEDED = 4
    NOT_FOUND = 5
    ALREADY_EXISTS = 6
    PERMISSION_DENIED = 7
    RESOURCE_EXHAUSTED = 8
    FAILED_PRECONDITION = 9
    ABORTED = 10
    OUT_OF_RANGE = 11
    UNIMPLEMENTED = 12
    INTERNAL = 13
    UNAVAILABLE = 14
    DATA_LOSS = 15
    UNAUTHENTICATED = 16


class ExitStatus(enum.IntEnum):
    """Exit statuses of swarmd and its subprocesses. USAGE matches Click's usage errors."""

    CLEAN = 0
    FAILED = 1
    USAGE = 2
    STOPPED = 3  # LSB's "program is not running", from `swarmd status`
    DEGRADED = 4  # from `swarmd status`: running but not ready
    CANNOT_BOOT = 78  # sysexits' EX_CONFIG: retrying cannot help
    INTERRUPTED = 130  # 128 + SIGINT


class SwarmError(Exception):
    """The base class of expected errors, with a gRPC status and a message for users."""

    status = Status.UNKNOWN


class InvalidArgumentError(SwarmError):
    status = Status.INVALID_ARGUMENT


class InvalidOptionError(InvalidArgumentError, ValueError):
    """A field of NodeConfig has an invalid value."""

    def __init__(self, name: str, reason: str) -> None:
        super().__init__(f"invalid {name}: {reason}")
        self.name, self.reason = name, reason


class UnknownNameError(SwarmError):
    """No stack, service or replica has the name."""

    status = Status.NOT_FOUND


class NotFoundError(SwarmError):
    status = Status.NOT_FOUND
    kind = object_id = ""  # unknown if the error came from another process

    def __init__(self, kind: str, object_id: str) -> None:
        super().__init__(f"{kind} {object_id} not found")
        self.kind, self.object_id = kind, object_id


class AlreadyExistsError(SwarmError):
    status = Status.ALREADY_EXISTS


class NameConflictError(AlreadyExistsError):
    """Another object of this kind has the same name, ignoring case."""

    def __init__(self, kind: str, name: str) -> None:
        super().__init__(f"name conflicts with an existing object: {kind} {name}")


class FailedPreconditionError(SwarmError):
    status = Status.FAILED_PRECONDITION


class OutOfSequenceError(SwarmError):
    """A version conflict. SwarmKit clients match this exact status and message."""

    status = Status.UNKNOWN

    def __init__(self) -> None:
        super().__init__("update out of sequence")


class UnimplementedError(SwarmError):
    status = Status.UNIMPLEMENTED


class PermissionDeniedError(SwarmError):
    status = Status.PERMISSION_DENIED


class UnauthenticatedError(SwarmError):
    status = Status.UNAUTHENTICATED


class UnavailableError(SwarmError):
    status = Status.UNAVAILABLE


class NotLeaderError(UnavailableError):
    """This manager is not the leader. Nothing was changed."""

    def __init__(self) -> None:
        super().__init__("this manager is not the leader: try again, or use another manager")


class NoHttp2Error(UnavailableError):
    """The manager does not negotiate HTTP/2 with ALPN, so gRPC needs a tunnel to reach it."""

    def __init__(self) -> None:
        super().__init__(
            "its TLS does not offer HTTP/2 (ALPN), which is normal for a SwarmKit manager that has"
            " renewed its certificate"
        )


class ResourceExhaustedError(SwarmError):
    status = Status.RESOURCE_EXHAUSTED


class TooLargeError(ResourceExhaustedError):
    """The request exceeds a fixed size limit, so retrying cannot help."""


class CorruptStateError(SwarmError):
    status = Status.DATA_LOSS


class CannotBootError(SwarmError):
    """The process exits with `ExitStatus.CANNOT_BOOT` and is not restarted."""

    status = Status.FAILED_PRECONDITION


class NodeRemovedError(CannotBootError):
    """The cluster refuses this manager. A node with tasks stays up for its agent to stop them."""


class NeedsRepairError(CannotBootError):
    """The process cannot start until its host is repaired. A node with tasks waits for that."""
