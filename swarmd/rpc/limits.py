"""How large an answer may be, and how many calls at once are answered at all.

SwarmKit's clients take 4 MiB, and only say so when it is too late. A client that takes more says so
in the call's metadata: RECEIVES, in bytes, or -1 for any size.

How many connections there is room for.

Some descriptors are kept for the control socket, so that operators can reach a crowded manager.
"""

import resource
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final, Self

from swarmd.errors import ResourceExhaustedError

RECEIVE_LIMIT_KEY: Final = "swarmd-receive-limit"
NO_RECEIVE_LIMIT: Final = (RECEIVE_LIMIT_KEY, "-1")
MAX_CONCURRENT_CALLS: Final = 5_000
_USUAL: Final = 4 << 20
_MEBIBYTE: Final = 1 << 20


def check_size(size: int, metadata: Iterable[Any]) -> None:
    """Raises ResourceExhaustedError for an answer of more bytes than this call's client takes."""
    if size <= _USUAL:
        return
    limit = _limit(dict(metadata).get(RECEIVE_LIMIT_KEY, ""))
    if 0 <= limit < size:
        raise ResourceExhaustedError(
            f"the answer has {size / _MEBIBYTE:.1f} MiB, and this client takes"
            f" {limit / _MEBIBYTE:g} MiB: ask for less, with filters (a service, a node, an id"
            " prefix), or for pages, with swarmctl or swarmd.v1.Pages; a client that takes more"
            f" says so in the metadata {RECEIVE_LIMIT_KEY}"
        )


class ConcurrencyLimit:
    """Calls that people and their programs make; what nodes say of themselves is not held up."""

    def __init__(self, limit: int = MAX_CONCURRENT_CALLS) -> None:
        self._most = limit
        self._inside = 0

    def __enter__(self) -> None:
        if self._inside >= self._most:
            raise ResourceExhaustedError(
                f"{self._most:,} calls are under way here already: make fewer at once, and try"
                " again in a moment"
            )
        self._inside += 1

    def __exit__(self, *_: object) -> None:
        self._inside -= 1


def _limit(value: Any) -> int:
    text = value.decode(errors="replace") if isinstance(value, bytes) else value
    try:
        return int(text)
    except ValueError:
        return _USUAL


_KEPT: Final = 128
_SHARES: Final = 4
_UNLIMITED: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class DescriptorLimit:
    """Pure; `descriptors` is how many there may be."""

    descriptors: int

    @classmethod
    def from_rlimit(cls) -> Self:
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return cls(_UNLIMITED if soft == resource.RLIM_INFINITY else soft)

    @property
    def max_unauthenticated(self) -> int:
        """How many connections may be in their handshake, and as many without a certificate."""
        return max(1, self.descriptors // _SHARES)

    def allows(self, descriptor: int) -> bool:
        """Whether a remote client may stay that got this descriptor, the lowest that was free."""
        return descriptor < self.descriptors - min(_KEPT, self.descriptors // 8)
