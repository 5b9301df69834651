"""How many connections there is room for.

Some descriptors are kept for the control socket, so that operators can reach a crowded manager.
"""

import resource
from dataclasses import dataclass
from typing import Final, Self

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
