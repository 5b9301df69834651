"""Expire the conntrack entries of the proxy's closed connections early.

The proxy opens a connection for each request, and the kernel keeps its entry for two minutes, both
on the proxy's node and on the replica's. At 100 requests a second, that fills a small host's table.
The sysctl for this timeout would also apply to the host's other programs.

The rules have their own table, because the mesh must work without CONFIG_NF_CONNTRACK_TIMEOUT.
"""

from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.system.commands import CommandError
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress import replica_addresses
from workers.agent.networks.ingress.plan import Plan
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS
from workers.common.nftables import timeouts
from workers.common.nftables.tables import Table

log = get_logger(__name__)
_AFTER_TIME_WAIT_SECONDS: Final = 70
_RETRY_SECONDS: Final = 60.0


def build_table(plan: Plan, *, protects_time_wait: bool) -> Table | None:
    """Build the host's table, or return None if no service has a domain."""
    ports = [
        port.port
        for port in plan.ports
        if port.replicas is not None and port.key not in plan.conflicts.foreign
    ]
    if not ports:
        return None
    matches = {
        "output": f"ip daddr {{ 127.0.0.1, {replica_addresses.NETWORK} }}",
        "prerouting": f"ip daddr {FORWARD_ADDRESS}",
    }
    # If several addresses lead to one task, a SYN can meet the TIME_WAIT socket of an unrelated
    # connection. The client's reset normally removes that socket. If the kernel ignores the reset,
    # the old entry must remain, so that NAT chooses another source port.
    seconds = _AFTER_TIME_WAIT_SECONDS if protects_time_wait else timeouts.SECONDS
    return timeouts.build_table(ports, matches, seconds)


class ConntrackTimeouts:
    """Installs the table if the host supports it."""

    def __init__(self, host: NetworkHost, clock: Clock) -> None:
        self.table = host.table(timeouts.TABLE)
        self._host = host
        self._clock = clock
        self._retry_at: float | None = None

    async def update(self, plan: Plan) -> None:
        if self._retry_at is not None and self._clock.monotonic() < self._retry_at:
            return
        desired = build_table(plan, protects_time_wait=self._host.protects_time_wait())
        try:
            await self.table.apply(desired)
        except CommandError as error:
            if self._retry_at is None:
                log.warning("failed to set conntrack timeouts", extra=fields(reason=error))
            self._retry_at = self._clock.monotonic() + _RETRY_SECONDS
        else:
            self._retry_at = None
