"""Server-wide limits on response size, concurrent calls and file descriptors."""

import resource
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Final, Self

from swarmd.errors import ResourceExhaustedError

RECEIVE_LIMIT_KEY: Final = "swarmd-receive-limit"
NO_RECEIVE_LIMIT: Final = (RECEIVE_LIMIT_KEY, "-1")
MAX_MESSAGE_BYTES: Final = 4 << 20  # the same as SwarmKit
MAX_DEPLOYMENT_BYTES: Final = 32 << 20  # one request holds all the specs of a stack
MAX_CONCURRENT_CALLS: Final = 5_000
_DEFAULT_RECEIVE_LIMIT: Final = 4 << 20
_MEBIBYTE: Final = 1 << 20


def check_size(size: int, metadata: Iterable[Any]) -> None:
    """Raise ResourceExhaustedError if a response is too large for the client.

    SwarmKit clients accept 4 MiB but do not announce that limit. A client that accepts more sets
    RECEIVE_LIMIT_KEY in its metadata to a number of bytes, or to -1 for no limit.
    """
    if size <= _DEFAULT_RECEIVE_LIMIT:
        return
    limit = _parse_limit(dict(metadata).get(RECEIVE_LIMIT_KEY, ""))
    if 0 <= limit < size:
        raise ResourceExhaustedError(
            f"the response is {size / _MEBIBYTE:.1f} MiB, but this client accepts"
            f" {limit / _MEBIBYTE:g} MiB: filter by service, node or ID prefix, read it in pages"
            " with swarmctl or swarmd.v1.Pages, or declare a higher limit in the"
            f" {RECEIVE_LIMIT_KEY} metadata"
        )


class ConcurrencyLimit:
    """A limit on concurrent user calls. Calls from nodes, such as heartbeats, are exempt."""

    def __init__(self, limit: int = MAX_CONCURRENT_CALLS) -> None:
        self._max_calls = limit
        self._active = 0

    def __enter__(self) -> None:
        if self._active >= self._max_calls:
            raise ResourceExhaustedError(
                f"{self._max_calls:,} calls are already in progress: reduce concurrency and retry"
            )
        self._active += 1

    def __exit__(self, *_: object) -> None:
        self._active -= 1


def _parse_limit(value: Any) -> int:
    text = value.decode(errors="replace") if isinstance(value, bytes) else value
    try:
        return int(text)
    except ValueError:
        return _DEFAULT_RECEIVE_LIMIT


_RESERVED_DESCRIPTORS: Final = 128
_UNAUTHENTICATED_DIVISOR: Final = 4
_UNLIMITED: Final = 1 << 20


@dataclass(frozen=True, slots=True)
class DescriptorLimit:
    """Connection limits derived from the file descriptor limit.

    Some descriptors are reserved for the control socket, so that operators can reach an overloaded
    manager.
    """

    descriptors: int

    @classmethod
    def from_rlimit(cls) -> Self:
        soft, _ = resource.getrlimit(resource.RLIMIT_NOFILE)
        return cls(_UNLIMITED if soft == resource.RLIM_INFINITY else soft)

    @property
    def max_unauthenticated(self) -> int:
        """The maximum number of handshakes, and separately of anonymous connections."""
        return max(1, self.descriptors // _UNAUTHENTICATED_DIVISOR)

    def allows(self, descriptor: int) -> bool:
        """Return whether a remote client may keep this descriptor.

        The kernel allocates the lowest free number, so a high number means that few are left.
        """
        return descriptor < self.descriptors - min(_RESERVED_DESCRIPTORS, self.descriptors // 8)
