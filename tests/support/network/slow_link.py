"""Simulate latency and packet loss on a network link.

A thread forwards frames between two TAP devices, so the only kernel requirement is /dev/net/tun.
"""

import contextlib
import fcntl
import os
import random
import select
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Iterator
from typing import Final

from tests.support.host.namespaces import enter_network_namespace

_TUNSETIFF: Final = 0x400454CA
_TAP: Final = 0x0002 | 0x1000  # IFF_TAP | IFF_NO_PI
_MAX_FRAME_BYTES: Final = 65_536
_POLL_SECONDS: Final = 0.1


@contextlib.contextmanager
def lossy_link(namespace: str, near: str, far: str, seconds: float, loss: float) -> Iterator[None]:
    """Connect two new TAP devices in a network namespace until the block exits.

    Frames from `near` to `far` are delayed by `seconds` and dropped with probability `loss`. The
    reverse direction is unaffected.
    """
    with contextlib.ExitStack() as stack:
        taps = _create_tap(namespace, near), _create_tap(namespace, far)
        for tap in taps:
            stack.callback(os.close, tap)
        stop = threading.Event()
        forwarder = threading.Thread(
            target=_forward, args=(*taps, seconds, loss, stop), daemon=True
        )
        forwarder.start()
        stack.callback(forwarder.join)
        stack.callback(stop.set)
        yield


def _create_tap(namespace: str, name: str) -> int:
    """Create a TAP device and return its descriptor. Closing it removes the device."""
    descriptors: list[int] = []

    def create() -> None:
        enter_network_namespace(f"/run/netns/{namespace}")
        tap = os.open("/dev/net/tun", os.O_RDWR | os.O_NONBLOCK | os.O_CLOEXEC)
        fcntl.ioctl(tap, _TUNSETIFF, struct.pack("16sH22x", name.encode(), _TAP))
        descriptors.append(tap)
        subprocess.run(["ip", "link", "set", name, "up"], check=True)

    thread = threading.Thread(target=create)  # setns() affects only the calling thread
    thread.start()
    thread.join()
    return descriptors[0]


def _forward(near: int, far: int, seconds: float, loss: float, stop: threading.Event) -> None:
    rng = random.Random(0)
    in_flight: deque[tuple[float, bytes]] = deque()  # (delivery time, frame)
    while not stop.is_set():
        due = in_flight[0][0] - time.monotonic() if in_flight else _POLL_SECONDS
        readable, _, _ = select.select([near, far], [], [], min(max(due, 0), _POLL_SECONDS))
        if far in readable:
            os.write(near, os.read(far, _MAX_FRAME_BYTES))
        if near in readable:
            frame = os.read(near, _MAX_FRAME_BYTES)
            if rng.random() >= loss:
                in_flight.append((time.monotonic() + seconds, frame))
        while in_flight and in_flight[0][0] <= time.monotonic():
            os.write(far, in_flight.popleft()[1])
