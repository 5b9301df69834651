"""Capture the packets of a simulated host.

with capture_packets(host) as packets:
    ...
assert any(b"secret" in packet for packet in packets)    # filled when the block exits
"""

import contextlib
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from tests.support.host.namespaces import enter_network_namespace
from tests.support.network.networks import Host

_ETH_P_ALL = 0x0003
_SO_RCVBUFFORCE = 33
_BUFFER_BYTES = 256 << 20  # must hold the entire capture
_MAX_PACKET_BYTES = 1 << 17


@contextlib.contextmanager
def capture_packets(host: Host, device: str = "lan0") -> Iterator[list[bytes]]:
    """Capture packets on a device in both directions until the block exits."""
    packets: list[bytes] = []
    with ThreadPoolExecutor(1) as pool, pool.submit(_open_socket, host, device).result() as sock:
        yield packets
        with contextlib.suppress(BlockingIOError):
            while True:
                packets.append(sock.recv(_MAX_PACKET_BYTES))


def _open_socket(host: Host, device: str) -> socket.socket:
    """Open a packet socket. Use a temporary thread, because this enters the host's namespace."""
    enter_network_namespace(f"/run/netns/{host.name}")
    sock = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
    sock.setsockopt(socket.SOL_SOCKET, _SO_RCVBUFFORCE, _BUFFER_BYTES)
    sock.bind((device, _ETH_P_ALL))
    sock.setblocking(False)
    return sock
