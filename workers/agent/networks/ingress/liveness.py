"""Which nodes answer in the ingress network: asked by ARP, which every kernel answers by itself.

So a node whose agent restarts, or whose firewall drops pings, is not taken for dead. A manager
takes some fifteen seconds to call a node down; a client tries again after one.
"""

import contextlib
import itertools
import socket
from collections.abc import Callable, Collection, Iterator
from typing import Final

from swarmd.clock import Clock
from workers.agent.networks.ingress.plan import Peer
from workers.agent.networks.ingress.ruleset import mac
from workers.agent.networks.overlay import arp

PROBE_INTERVAL: Final = 0.2
_MOST_MISSED: Final = 3


class LivenessTracker:
    """Who did not answer lately (pure): counts questions, as this node may be slow itself."""

    def __init__(self) -> None:
        self._missed: dict[str, int] = {}

    @property
    def unreachable(self) -> frozenset[str]:
        """The ingress addresses of the nodes that do not answer."""
        return frozenset(one for one, missed in self._missed.items() if missed >= _MOST_MISSED)

    def record_round(self, replied: Collection[str], probed: Collection[str]) -> None:
        """These have answered since the last turn; these are asked now."""
        before = {one: missed + 1 for one, missed in self._missed.items() if one not in replied}
        self._missed = {one: before.get(one, 0) for one in probed}


async def watch(
    device: str,
    me: Peer,
    asked: Callable[[], Collection[Peer]],
    changed: Callable[[frozenset[str]], None],
    clock: Clock,
) -> None:
    """Ask again and again, and say who is silent each time that this changes, until cancelled."""
    pulse = LivenessTracker()
    reported: frozenset[str] | None = None
    with _listening(device) as link:
        for turn in itertools.count():
            heard = set(_heard(link))
            peers = asked()
            pulse.record_round(heard, [peer.address for peer in peers])
            # Always report the first full result: the caller may still hold one from an earlier
            # run. Reporting sooner would briefly put dead peers back into load balancing.
            if turn >= _MOST_MISSED and reported != pulse.unreachable:
                reported = pulse.unreachable
                changed(reported)
            for peer in peers:
                with contextlib.suppress(BlockingIOError):
                    link.send(arp.build_request(mac(me), me.address, peer.address, to=mac(peer)))
            await clock.sleep(PROBE_INTERVAL)


def _listening(device: str) -> socket.socket:
    link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(arp.PROTOCOL))
    link.bind((device, arp.PROTOCOL))
    link.setblocking(False)
    return link


def _heard(link: socket.socket) -> Iterator[str]:
    """The addresses that answered since the last time."""
    with contextlib.suppress(BlockingIOError):
        while True:
            if address := arp.parse_reply(link.recv(arp.SIZE)):
                yield address
