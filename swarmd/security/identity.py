"""The identity of a node or a caller: id, role and cluster, from a certificate's subject."""

import math
from dataclasses import dataclass
from typing import Final

MANAGER: Final = "swarm-manager"
WORKER: Final = "swarm-worker"
CA: Final = "swarm-ca"  # no node's role: the root's name, and the name under which managers issue
ROLES: Final = frozenset({MANAGER, WORKER})


@dataclass(frozen=True, slots=True)
class Identity:
    """A certificate's subject: CN is the node's id, OU its role, O its cluster's id."""

    node_id: str
    role: str
    cluster_id: str


@dataclass(frozen=True, slots=True)
class Caller:
    """The sender of a call.

    All three names are empty for a caller that showed no certificate that counts. A `local` caller
    came through the control socket: it may do everything, in the name of this node.
    """

    node_id: str
    role: str
    cluster_id: str
    remote_addr: str
    local: bool
    server_host: str = ""
    """The address of this host by which the caller came; empty on the control socket."""
    forwarded_by: str = ""
    """The manager that speaks in the caller's name; empty where it came by itself."""


@dataclass(frozen=True, slots=True)
class Peer:
    """The far end of one connection: what it proved in its TLS handshake, if anything."""

    identity: Identity | None
    remote_addr: str
    local: bool
    server_host: str = ""
    certificate_expiry: float = math.inf
    """When the certificate ends that it showed, in seconds since the epoch."""

    @property
    def is_anonymous(self) -> bool:
        return self.identity is None and not self.local
