"""What is on the wire of a host in a network namespace, as anybody there could read it.

with tapped(host) as packets:
    …
assert any(b"secret" in one for one in packets)    # once the block has ended
"""

import contextlib
import socket
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

from tests.support.namespaces import enter_network_namespace
from tests.support.networks import Host

_EVERYTHING = 0x0003
_BUFFER = 33  # SO_RCVBUFFORCE: all that the block sends has to fit
_BUFFER_BYTES = 256 << 20
_LARGEST = 1 << 17


@contextlib.contextmanager
def capture_packets(host: Host, device: str = "lan0") -> Iterator[list[bytes]]:
    """All packets that pass this device in either direction until the block ends."""
    packets: list[bytes] = []
    with ThreadPoolExecutor(1) as other, other.submit(_tap, host, device).result() as tap:
        yield packets
        with contextlib.suppress(BlockingIOError):
            while True:
                packets.append(tap.recv(_LARGEST))


def _tap(host: Host, device: str) -> socket.socket:
    """In a thread that goes into the host's network for it, and ends there."""
    enter_network_namespace(f"/run/netns/{host.name}")
    tap = socket.socket(socket.AF_PACKET, socket.SOCK_RAW, 0)
    tap.setsockopt(socket.SOL_SOCKET, _BUFFER, _BUFFER_BYTES)
    tap.bind((device, _EVERYTHING))
    tap.setblocking(False)
    return tap
