"""Detect unreachable nodes on the ingress network with ARP probes.

A manager needs about 15 seconds to mark a node as down, but a client retransmits after one. ARP is
handled by the kernel, so a node still replies while its agent restarts or if its firewall drops
pings.
"""

import contextlib
import itertools
import socket
from collections.abc import Callable, Collection, Iterator
from typing import Final

from swarmd.common.clock import Clock
from workers.agent.networks.ingress.plan import Attachment, Peer
from workers.agent.networks.ingress.ruleset import mac
from workers.agent.networks.overlay import arp
from workers.common.reconcile import Failures

PROBE_INTERVAL: Final = 0.2
_MAX_MISSED: Final = 3
_RETRY_INTERVAL: Final = 0.5


class LivenessTracker:
    """Missed probes per node. Probes are counted, not timed, because this node may be slow too."""

    def __init__(self) -> None:
        self._missed: dict[str, int] = {}

    @property
    def unreachable(self) -> frozenset[str]:
        """The ingress addresses of the nodes that have stopped replying."""
        return frozenset(
            address for address, missed in self._missed.items() if missed >= _MAX_MISSED
        )

    def record_round(self, replied: Collection[str], probed: Collection[str]) -> None:
        """Record the replies to the previous round and the targets of the next one."""
        unanswered = {
            address: missed + 1
            for address, missed in self._missed.items()
            if address not in replied
        }
        self._missed = {address: unanswered.get(address, 0) for address in probed}


async def follow(
    attachment: Attachment,
    get_peers: Callable[[], Collection[Peer]],
    on_change: Callable[[frozenset[str]], None],
    on_lost: Callable[[], None],
    clock: Clock,
) -> None:
    """Run `watch` until cancelled. Call `on_lost` if the bridge, and so its routes, went away."""
    with Failures(f"probe the nodes on {attachment.device}", clock) as failures:
        while True:
            failures.clear_unless_repeated()
            try:
                await watch(attachment.device, attachment.node, get_peers, on_change, clock)
            except OSError as error:
                on_lost()
                await clock.sleep(_RETRY_INTERVAL)  # cancelled if the node has left the network
                failures.add(error)
                on_lost()


async def watch(
    device: str,
    node: Peer,
    get_peers: Callable[[], Collection[Peer]],
    on_change: Callable[[frozenset[str]], None],
    clock: Clock,
) -> None:
    """Probe peers until cancelled, and report each change in the set of unreachable addresses."""
    tracker = LivenessTracker()
    reported: frozenset[str] | None = None
    with _open_socket(device) as link:
        for round_number in itertools.count():
            replied = set(_read_replies(link))
            peers = get_peers()
            tracker.record_round(replied, [peer.address for peer in peers])
            # Always report the first full result: the caller may still hold one from an earlier
            # run. Reporting sooner would briefly put dead peers back into load balancing.
            if round_number >= _MAX_MISSED and reported != tracker.unreachable:
                reported = tracker.unreachable
                on_change(reported)
            for peer in peers:
                with contextlib.suppress(BlockingIOError):
                    link.send(
                        arp.build_request(mac(node), node.address, peer.address, to=mac(peer))
                    )
            await clock.sleep(PROBE_INTERVAL)


def _open_socket(device: str) -> socket.socket:
    link = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, socket.htons(arp.PROTOCOL))
    link.bind((device, arp.PROTOCOL))
    link.setblocking(False)
    return link


def _read_replies(link: socket.socket) -> Iterator[str]:
    """Yield the source address of each ARP reply received since the last call."""
    with contextlib.suppress(BlockingIOError):
        while True:
            if address := arp.parse_reply(link.recv(arp.SIZE)):
                yield address
