"""The error message that clients receive while there is no leader."""

import asyncio
from collections.abc import Callable, Collection, Mapping
from typing import Final

from swarmd.common.clock import Clock
from swarmd.security.certificates import NodeCertificates
from workers.manager.membership.quorum.addresses import AddressBook, exchange_addresses

_REFRESH_SECONDS: Final = 2.0


class OutageMonitor:
    """A cache of which other managers are unreachable."""

    def __init__(
        self, book: AddressBook, certificates: Callable[[], NodeCertificates], clock: Clock
    ) -> None:
        self._book = book
        self._certificates = certificates
        self._clock = clock
        self._unreachable: Collection[str] | None = None
        self._refreshed_at = -_REFRESH_SECONDS
        self._lock = asyncio.Lock()

    async def run(self) -> None:
        """Refresh periodically until cancelled."""
        while True:
            await self.refresh()
            await self._clock.sleep(_REFRESH_SECONDS)

    async def refresh(self) -> None:
        """Contact all other managers, unless the last result is still fresh."""
        async with self._lock:
            if self._clock.monotonic() - self._refreshed_at < _REFRESH_SECONDS:
                return
            certificates = await asyncio.to_thread(self._certificates)
            own_id, members = certificates.identity.node_id, dict(self._book.members)
            own_address = members.pop(own_id, "")
            responses = await asyncio.gather(
                *(
                    exchange_addresses(address, own_address, certificates)
                    for address in members.values()
                )
            )
            self._unreachable = {
                name
                for name, response in zip(members, responses, strict=True)
                # A different node ID means that the address has been reassigned.
                if response is None or response.node_id not in {"", name}
            }
            self._refreshed_at = self._clock.monotonic()

    def describe(self, display_name: Callable[[str], str] = str) -> str:
        """Describe the outage and how to fix it. `display_name` maps node IDs to names."""
        if self._unreachable is None:
            return "this manager is still contacting the other managers: try again"
        return describe_outage(self._book.members, self._unreachable, display_name)


def describe_outage(
    members: Mapping[str, str],
    unreachable: Collection[str],
    display_name: Callable[[str], str] = str,
) -> str:
    """Build the error message. `members` maps node IDs to addresses."""
    if not members:
        return "this manager is still joining the quorum: try again"
    lost = [name for name in members if name in unreachable]
    listing = ", ".join(f"{display_name(name)} at {members[name] or '?'}" for name in lost)
    needed = len(members) // 2 + 1
    if len(members) - len(lost) >= needed:
        missing = f" ({listing} cannot be reached)" if lost else ""
        return f"there is no leader yet{missing}, but enough managers are up: try again"
    return (
        f"there is no quorum: {len(lost)} of the {len(members)} managers cannot be reached"
        f" ({listing}), and {needed} must be running and connected. Start or unlock the missing"
        " managers. If they are permanently lost, run `swarmd stop` and then `swarmd start"
        " --force-new-cluster` on a surviving manager"
    )
