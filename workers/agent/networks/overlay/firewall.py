"""Allow overlay traffic through Docker's firewall, which drops packets forwarded to a bridge.

The rules go in DOCKER-USER, the chain that Docker evaluates first and reserves for other programs.
Networks stay isolated from each other, as in Docker: only DNAT traffic, replies and what
swarmd's own filter has approved may cross between devices.
"""

import asyncio
import contextlib
from typing import Final

from swarmd.common.clock import Clock
from swarmd.system.commands import CommandError, run
from workers.agent.networks.ingress.ruleset import FORWARD_ADDRESS
from workers.agent.networks.isolation.private_tasks import OUTBOUND_MARK
from workers.common.nftables.rules import TableEvents
from workers.common.reconcile import ReconcileLoop

_CHAIN: Final = "DOCKER-USER"
_POLL_SECONDS: Final = 15.0  # iptables-legacy sends no notifications
_PAUSE_SECONDS: Final = 0.2
_ACCEPT: Final = ("-m", "comment", "--comment", "swarmd", "-j", "ACCEPT")
_STATE: Final = ("-m", "conntrack", "--ctstate")
RULES: Final = (
    ("-i", "sw+", "-m", "physdev", "--physdev-is-bridged", *_ACCEPT),
    ("-o", "sw+", *_STATE, "DNAT", *_ACCEPT),
    ("-i", "sw+", *_STATE, "ESTABLISHED,RELATED", *_ACCEPT),
    # A draining node forwards connections again without changing their destination.
    ("-i", "sw+", "-o", "sw+", "-d", FORWARD_ADDRESS, *_ACCEPT),
    # Connections from private networks to the outside, and their replies.
    ("-i", "sw+", "-m", "mark", "--mark", hex(OUTBOUND_MARK), *_ACCEPT),
    ("-o", "sw+", *_STATE, "ESTABLISHED,RELATED", *_ACCEPT),
)
"""The first rule is for hosts that also filter bridged traffic. Other kernels may refuse it."""


class DockerFirewall:
    """The loop that restores the rules after Docker Engine starts or a firewall reloads."""

    def __init__(self, clock: Clock) -> None:
        self._is_needed = False
        self._lock = asyncio.Lock()
        self._events = TableEvents("filter", "ip")
        self._loop = ReconcileLoop(
            "allow overlay traffic in Docker's firewall",
            self._reconcile,
            clock,
            pause_seconds=_PAUSE_SECONDS,
        )

    async def set_needed(self, is_needed: bool) -> None:
        """Add or remove the rules. The loop retries and reports a failure to add them."""
        was_needed, self._is_needed = self._is_needed, is_needed
        if not is_needed:
            async with self._lock:
                await asyncio.to_thread(remove)
        elif not was_needed:
            await self._loop.sync()

    async def run(self) -> None:
        """Maintain the rules until cancelled."""
        with contextlib.closing(self._events):
            async with asyncio.TaskGroup() as group:
                group.create_task(self._loop.run())
                while True:
                    await self._events.wait()
                    if self._events.read():
                        self._loop.wake()

    async def _reconcile(self, _is_resync: bool) -> float | None:
        async with self._lock:
            if not self._is_needed:
                return None
            self._events.subscribe()
            await asyncio.to_thread(install)
        return _POLL_SECONDS


def install() -> None:
    """Add the missing rules if Docker's chain exists. Blocks, and raises CommandError."""
    if not _try_iptables("-n", "-L", _CHAIN):
        return
    for rule in RULES:
        if not _try_iptables("-C", _CHAIN, *rule):
            (_try_iptables if rule is RULES[0] else _iptables)("-I", _CHAIN, *rule)


def remove() -> None:
    """Remove the rules. Blocks."""
    for rule in RULES:
        _try_iptables("-D", _CHAIN, *rule)


def _iptables(*arguments: str) -> None:
    run("iptables", "--wait", "5", *arguments)


def _try_iptables(*arguments: str) -> bool:
    try:
        _iptables(*arguments)
    except CommandError:
        return False
    return True
