"""What either source gives, and what is to be said of it."""

from dataclasses import dataclass, field
from typing import NamedTuple

from swarmd import api
from swarmd.security.certificates import NodeCertificates


class ImportNote(NamedTuple):
    """Something that does not come over as it was: what, and a clause that says how so."""

    subject: str
    message: str

    def __str__(self) -> str:
        return f"{self.subject}: {self.message}"


@dataclass(slots=True, kw_only=True)
class SourceCluster:
    """A cluster as its managers had it."""

    location: str
    """Where it was read, for people."""
    store: api.StoreSnapshot
    certificates: NodeCertificates
    """Of the manager that goes on with it; its node is in the store."""
    unlock_key: bytes = b""
    kek_version: str = "0"
    """What the manager's key file was sealed with, and as of which version of the cluster."""
    advertise_address: str = ""
    """Where its workers look for this manager; empty where that is not known."""
    notes: list[ImportNote] = field(default_factory=list)
