"""IPC messages and their JSON encoding.

Class and field names are part of the protocol. Decoding rejects unknown kinds but ignores unknown
fields, because a new subprocess may run under an old parent after an in-place upgrade.
"""

import json
from collections.abc import Callable, Mapping
from dataclasses import asdict, dataclass, field, fields
from typing import Any, Final, TypeVar

from swarmd.errors import SwarmError

MANAGER: Final = "manager"
WORKER: Final = "worker"
ROLES: Final = (MANAGER, WORKER)


class BadMessageError(SwarmError):
    """The line is not a valid message."""


@dataclass(frozen=True, slots=True)
class Alive:
    """A heartbeat from the subprocess's event loop, with its swarmd version."""

    version: str = ""


@dataclass(frozen=True, slots=True)
class Ready:
    """The subprocess has started: the manager is serving, or the agent is registered."""


@dataclass(frozen=True, slots=True)
class NodeChanged:
    """This node's identity. `role` is manager or worker; only managers have a remote address."""

    node_id: str
    cluster_id: str
    role: str
    remote_addr: str = ""

    def __post_init__(self) -> None:
        if self.role not in ROLES:
            msg = f"a node's role is manager or worker, not {self.role!r}"
            raise ValueError(msg)


@dataclass(frozen=True, slots=True)
class CertificateRenewed:
    """The certificate files were replaced. The parent forwards this to the other subprocesses."""


@dataclass(frozen=True, slots=True)
class Locked:
    """The key file is encrypted, and the manager is waiting for the unlock key."""

    reason: str


@dataclass(frozen=True, slots=True)
class UnlockKey:
    """The current unlock key (SWMKEY-1-...), or "" if the key file is not encrypted.

    The manager sends it to the parent, which forwards it to the other subprocesses.
    """

    key: str = field(repr=False)


@dataclass(frozen=True, slots=True)
class Quorum:
    """Whether the store is shared with other managers, so that etcd must run."""

    shared: bool


@dataclass(frozen=True, slots=True)
class Networked:
    """Whether the node has overlay networks with services, so that the DNS server must run."""

    carries: bool


@dataclass(frozen=True, slots=True)
class Status:
    """Values for `swarmd status`. Each replaces the previous value with the same name."""

    facts: dict[str, str]


@dataclass(frozen=True, slots=True)
class StoreProblem:
    """Why the manager cannot save its store, or "". The agent reports it as the node's problem."""

    reason: str


@dataclass(frozen=True, slots=True)
class DnsProblem:
    """Why the DNS server does not work, or "". The agent reports it as the node's problem."""

    reason: str


@dataclass(frozen=True, slots=True)
class ListenerProblem:
    """Why an address cannot be bound, or "". The agent reports it as the node's problem."""

    reason: str


@dataclass(frozen=True, slots=True)
class AgentProblem:
    """Why earlier agents kept exiting after their start. The next one reports it for a while."""

    reason: str


@dataclass(frozen=True, slots=True)
class NoManager:
    """This node's manager cannot start, so the agent should not wait for it."""


@dataclass(frozen=True, slots=True)
class Stopping:
    """The subprocess has begun a graceful stop."""


@dataclass(frozen=True, slots=True)
class Failed:
    """The reason that the subprocess is about to exit.

    `cannot_boot` means that a restart will not help. If the cause is `transient`, such as a full
    disk or a damaged file, the parent keeps retrying anyway for as long as the node has tasks.
    """

    reason: str
    cannot_boot: bool = False
    transient: bool = False


@dataclass(frozen=True, slots=True)
class Configure:
    """The node's options, as `NodeConfig.to_json` writes them, and the parent's version."""

    config_json: str
    version: str = ""


@dataclass(frozen=True, slots=True)
class Managers:
    """Addresses of managers, the preferred one first."""

    addrs: tuple[str, ...]


@dataclass(frozen=True, slots=True)
class LogLevel:
    level: str


@dataclass(frozen=True, slots=True)
class StopTasks:
    """The node is shutting down: the agent must stop all tasks and reply with TasksStopped."""


@dataclass(frozen=True, slots=True)
class TasksStopped:
    """The agent has stopped all tasks and will start no more."""


Up = (
    Alive
    | Ready
    | NodeChanged
    | CertificateRenewed
    | Locked
    | UnlockKey
    | Quorum
    | Networked
    | Status
    | StoreProblem
    | TasksStopped
    | Stopping
    | Failed
)
Down = (
    Configure
    | UnlockKey
    | Managers
    | LogLevel
    | CertificateRenewed
    | StopTasks
    | StoreProblem
    | DnsProblem
    | ListenerProblem
    | AgentProblem
    | NoManager
)

_Message = TypeVar("_Message")

_UP: Final[Mapping[str, type[Up]]] = {
    kind.__name__: kind
    for kind in (
        Alive,
        Ready,
        NodeChanged,
        CertificateRenewed,
        Locked,
        UnlockKey,
        Quorum,
        Networked,
        Status,
        StoreProblem,
        TasksStopped,
        Stopping,
        Failed,
    )
}
_DOWN: Final[Mapping[str, type[Down]]] = {
    kind.__name__: kind
    for kind in (
        Configure,
        UnlockKey,
        Managers,
        LogLevel,
        CertificateRenewed,
        StopTasks,
        StoreProblem,
        DnsProblem,
        ListenerProblem,
        AgentProblem,
        NoManager,
    )
}


def encode(message: Up | Down) -> bytes:
    """Encode a message as one line, including the newline."""
    return json.dumps({"kind": type(message).__name__, **asdict(message)}).encode() + b"\n"


def decode_up(line: bytes) -> Up:
    """Decode a message from a subprocess, or raise BadMessageError."""
    return _decode(line, _UP)


def decode_down(line: bytes) -> Down:
    """Decode a message from the parent, or raise BadMessageError."""
    return _decode(line, _DOWN)


def _decode(line: bytes, kinds: Mapping[str, type[_Message]]) -> _Message:
    try:
        record = json.loads(line)
        kind = kinds[record["kind"]]
        return kind(**_values(kind, record))
    except (ValueError, TypeError, KeyError, RecursionError) as error:
        msg = f"not a message: {line[:20]!r}"
        raise BadMessageError(msg) from error


def _values(kind: type[Any], record: Mapping[str, Any]) -> dict[str, Any]:
    """Return the type-checked values of the message's fields that are present in the record."""
    return {
        item.name: _CHECKS[item.type](record[item.name])
        for item in fields(kind)
        if item.name in record
    }


def _check_str(value: Any) -> str:
    if not isinstance(value, str):
        raise TypeError(value)
    return value


def _check_bool(value: Any) -> bool:
    if not isinstance(value, bool):
        raise TypeError(value)
    return value


def _check_list(value: Any) -> tuple[str, ...]:
    if not isinstance(value, list):
        raise TypeError(value)
    return tuple(_check_str(item) for item in value)


def _check_dict(value: Any) -> dict[str, str]:
    if not isinstance(value, dict):
        raise TypeError(value)
    return {name: _check_str(item) for name, item in value.items()}


_CHECKS: Final[Mapping[Any, Callable[[Any], Any]]] = {
    str: _check_str,
    bool: _check_bool,
    tuple[str, ...]: _check_list,
    dict[str, str]: _check_dict,
}
