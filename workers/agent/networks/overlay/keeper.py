"""Keep open connections alive while another program runs `nft flush ruleset`.

Without a NAT chain, the kernel stops translating established connections, and answers their next
packet with a reset. A flush skips a table that a process owns, so an idle `nft` holds such a table
for as long as the agent runs. The other tables cannot have an owner, because they must outlive it.

This requires Linux 5.12 and nftables 0.9.9. On older hosts, it has no effect.
"""

import asyncio
import os
import subprocess
from collections.abc import Collection
from typing import Final

from workers.agent.networks.ingress.ruleset import LOCAL_ZONE_RULE
from workers.agent.networks.overlay.desired import HostNetwork

_TABLE: Final = "ip swarmd-keep"
_NAT_CHAIN: Final = "chain sw-nat { type nat hook input priority 0; ct state new; };"
# Connections from containers are found only in their conntrack zone. The mesh's rule runs first.
_ZONE_CHAIN: Final = (
    f"chain sw-zone {{ type filter hook prerouting priority -299; {LOCAL_ZONE_RULE}; }};"
)


class ConnectionKeeper:
    """The process that owns the table. It exits when its input is closed."""

    def __init__(self) -> None:
        self._process: asyncio.subprocess.Process | None = None
        self._chains = ""

    async def apply(self, networks: Collection[HostNetwork]) -> None:
        """Hold the table if there is any network. Raises OSError."""
        has_mesh = any(network.is_ingress for network in networks)
        chains = _NAT_CHAIN + (_ZONE_CHAIN if has_mesh else "") if networks else ""
        if self._process is not None:
            if chains == self._chains and self._process.returncode is None:
                return
            process, self._process = self._process, None
            assert process.stdin is not None
            process.stdin.close()
            await process.wait()
        self._chains = chains
        if chains:
            self._process = await asyncio.create_subprocess_exec(
                *("nft", "--interactive"),
                stdin=subprocess.PIPE,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                env={**os.environ, "HOME": os.devnull},  # no history file
            )
            assert self._process.stdin is not None
            self._process.stdin.write(f"table {_TABLE} {{ flags owner; {chains} }}\n".encode())
