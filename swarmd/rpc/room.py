"""How many connections there is room for, and how much each may send.

Some descriptors are kept for the control socket, so that operators can reach a crowded manager.
"""

import resource
from dataclasses import dataclass
from typing import Final, NamedTuple, Self

from swarmd.security.identity import Peer

RECEIVE_LIMIT: Final = 4 << 20  # SwarmKit's managers take no larger message
_KEPT: Final = 128
_SHARES: Final = 4
_UNLIMITED: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class Room:
    """Pure; `descriptors` is how many there may be."""

    descriptors: int

    @classmethod
    def here(cls) -> Self:
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return cls(_UNLIMITED if soft == resource.RLIM_INFINITY else soft)

    @property
    def share(self) -> int:
        """How many connections may be in their handshake, and as many without a certificate."""
        return max(1, self.descriptors // _SHARES)

    def takes(self, descriptor: int) -> bool:
        """Whether a remote client may stay that got this descriptor, the lowest that was free."""
        return descriptor < self.descriptors - min(_KEPT, self.descriptors // 8)


class Allowance(NamedTuple):
    """What one connection may send: calls at once, and for each a message and unread bytes."""

    calls: int
    message_bytes: int
    window_bytes: int


# A follower passes on the streams of all its agents over one connection; logs may come from afar.
_OF_MEMBERS: Final = Allowance(100_000, RECEIVE_LIMIT, 1 << 20)
_OF_STRANGERS: Final = Allowance(4, 96 << 10, 64 << 10)  # joining takes three small calls


def allowance(peer: Peer) -> Allowance:
    return _OF_STRANGERS if peer.is_stranger else _OF_MEMBERS
