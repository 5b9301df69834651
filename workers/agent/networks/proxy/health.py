"""Decide whether this node is cut off, so that /swarmd-health fails.

With a manager, a missing replica is missing on every node, so a load balancer gains nothing by
avoiding this one. Without a manager, other nodes may have replicas that this one does not know of.
"""

import asyncio
import contextlib
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from typing import Final

from swarmd.api.protos.proxy_pb2 import SiteTable
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit

_GRACE_SECONDS: Final = 10.0  # longer than a leader election or the start of the agent
_CONNECT_SECONDS: Final = 1.0
_PROBE_SECONDS: Final = 5.0


@dataclass(frozen=True, slots=True)
class Connectivity:
    """What the other components know about the managers and the sites' replicas."""

    has_manager: Callable[[], bool]
    replica_addresses: Callable[[], Iterable[tuple[str, int]]]


class Health:
    """Whether this node has had neither a manager nor a replica for the grace period."""

    def __init__(self, connectivity: Connectivity, clock: Clock, *, was_cut_off: bool) -> None:
        self._connectivity = connectivity
        self._clock = clock
        self._is_cut_off = was_cut_off
        self._failing_since: float | None = None

    def is_cut_off(self, table: SiteTable) -> bool:
        return self._is_cut_off and self._needs_replica(table)

    async def check(self, table: SiteTable) -> None:
        """Update the result. With a manager, no replica is contacted."""
        addresses = self._connectivity.replica_addresses
        if not self._needs_replica(table) or await _any_accepts(addresses()):
            self._is_cut_off, self._failing_since = False, None
        elif self._failing_since is None:
            self._failing_since = self._clock.monotonic()
        elif self._clock.monotonic() >= self._failing_since + _GRACE_SECONDS:
            self._is_cut_off = True

    def _needs_replica(self, table: SiteTable) -> bool:
        may_have_sites = bool(table.sites) or not table.format  # if the cache is damaged
        return may_have_sites and not self._connectivity.has_manager()


async def _any_accepts(addresses: Iterable[tuple[str, int]]) -> bool:
    """Connect to each in turn. Only a manager could report that a remote replica has exited."""
    with contextlib.suppress(TimeoutError):
        async with time_limit(_PROBE_SECONDS):
            for address in addresses:
                with contextlib.suppress(OSError):
                    async with time_limit(_CONNECT_SECONDS):
                        _, writer = await asyncio.open_connection(*address)
                    writer.close()
                    return True
    return False
