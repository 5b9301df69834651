"""The data read from a SwarmKit manager, whether stopped or running."""

from dataclasses import dataclass, field
from typing import NamedTuple

from swarmd import api
from swarmd.api import networks, nodes
from swarmd.security.certificates import NodeCertificates


class ImportNote(NamedTuple):
    """A message to the user about something that could not be imported unchanged."""

    subject: str
    message: str

    def __str__(self) -> str:
        return f"{self.subject}: {self.message}"


def has_docker_workers(store: api.StoreSnapshot) -> bool:
    """Return whether a worker that is not down has Docker's overlay driver."""
    workers = (node for node in store.nodes if not (nodes.is_manager(node) or nodes.is_down(node)))
    return any(map(networks.has_docker_overlay, workers))


@dataclass(slots=True, kw_only=True)
class SourceCluster:
    """The cluster to import, before adaptation."""

    location: str
    """A description of the source, for messages."""
    store: api.StoreSnapshot
    certificates: NodeCertificates
    """The certificates of the new manager. Its node is in `store`."""
    has_engines: bool
    """Whether Docker workers need the networks to keep their driver."""
    unlock_key: bytes = b""
    kek_version: str = "0"
    """The version of the cluster object that supplied `unlock_key`, which encrypts the key file."""
    advertise_address: str = ""
    """The address at which workers connect to this manager; empty if unknown."""
    notes: list[ImportNote] = field(default_factory=list)
