"""Checks the invariants that allow a delay, by examining the hosts at short intervals."""

import asyncio
import math
from collections.abc import Awaitable, Callable
from typing import Final, NamedTuple

from workers.simulation.faults import Faults
from workers.simulation.host import Host

_POLL_SECONDS: Final = 0.5
_RECOVERY_SECONDS: Final = 10.0  # for timeouts and retries after a fault


class Finding(NamedTuple):
    """A state that violates an invariant if it lasts for `seconds`."""

    invariant: str
    message: str
    seconds: float = 0.0


class Monitor:
    """Measures how long each finding lasts, and which hosts have recovered from faults."""

    def __init__(self, faults: Faults) -> None:
        self.faults = faults
        self.findings: dict[Finding, float] = {}
        """The current findings, and when each began."""
        self.now = asyncio.get_running_loop().time
        self.report = faults.user.report_violation
        self._manager_disturbed_at = -math.inf

    def is_working(self, host: Host) -> bool:
        """Return whether the host's kernel and supervisord respond normally."""
        return not host.was_impaired_since(self.now() - _RECOVERY_SECONDS)

    def is_reachable(self, host: Host) -> bool:
        link = host.link
        return link.has_power and link.is_connected and self._is_past(link.disturbed_at)

    def is_settled(self, host: Host) -> bool:
        """Return whether news travels between the host's processes and the store without delay."""
        is_stored = self._is_past(self._manager_disturbed_at)
        return is_stored and host.has_session and self.is_reachable(host) and self.is_working(host)

    async def run(self, *checks: Callable[[], Awaitable[list[Finding]]]) -> None:
        disk = self.faults.disk
        while True:
            await asyncio.sleep(_POLL_SECONDS)
            now = self.now()
            disturbed_at = now if disk.slow else disk.last_full_at
            self._manager_disturbed_at = max(self._manager_disturbed_at, disturbed_at)
            current = [finding for check in checks for finding in await check()]
            self.findings = {finding: self.findings.get(finding, now) for finding in current}
            for finding, since in self.findings.items():
                if now - since >= finding.seconds:
                    self.report(finding.invariant, finding.message)

    def _is_past(self, fault_time: float) -> bool:
        return self.now() > fault_time + _RECOVERY_SECONDS
