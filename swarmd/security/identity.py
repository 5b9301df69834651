"""Identities of nodes and callers, taken from certificate subjects."""

import math
from dataclasses import dataclass, field
from typing import Final

MANAGER: Final = "swarm-manager"
WORKER: Final = "swarm-worker"
CA: Final = "swarm-ca"  # not a role: the root's CN, and a DNS name in manager certificates
ROLES: Final = frozenset({MANAGER, WORKER})


@dataclass(frozen=True, slots=True)
class Identity:
    """A certificate subject: CN is the node ID, OU the role and O the cluster ID."""

    node_id: str
    role: str
    cluster_id: str


@dataclass(frozen=True, slots=True)
class UnixAccount:
    """A Unix user on a manager, who may only do what the roles of the user and groups permit."""

    user: str
    groups: frozenset[str] = frozenset()


@dataclass(frozen=True, slots=True)
class Caller:
    """The sender of a call.

    The node ID, role and cluster ID are empty if the caller has no accepted certificate. A `local`
    caller uses the control socket or the user socket, and acts as this node. It may call every
    method, unless it has an `account`.
    """

    node_id: str
    role: str
    cluster_id: str
    remote_addr: str
    local: bool
    server_host: str = ""
    """The local address that the caller connected to; empty on the control socket."""
    forwarded_by: str = ""
    """The ID of the manager that forwarded the call; empty for a direct call."""
    user: str = field(default="", compare=False)
    """See `Peer.user`."""
    account: UnixAccount | None = None
    """Set if roles limit the call."""


@dataclass(frozen=True, slots=True)
class Peer:
    """The remote end of a connection, with its TLS identity if it has one."""

    identity: Identity | None
    remote_addr: str
    local: bool
    server_host: str = ""
    certificate_expiry: float = math.inf
    """The Unix time at which the peer's certificate expires."""
    user: str = field(default="", compare=False)
    """The Unix user of a client of a control socket. It is recorded, but grants nothing."""
    account: UnixAccount | None = None
    """Set for a client of the user socket."""

    @property
    def is_anonymous(self) -> bool:
        return self.identity is None and not self.local
