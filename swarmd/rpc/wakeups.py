"""Process all pending grpcio events in one event loop iteration.

grpcio's polling thread queues events and writes one byte to a socket pair for each. Its reader
callback consumes only one byte and one event, so every step of every call waits for a full loop
iteration. On a busy loop with a thousand nodes, this delays calls by ten seconds.

grpcio's own threads also cause most wake-ups of an idle agent. Avoiding those would require a
second gRPC client.
"""

import asyncio
import fcntl
import struct
import termios
from collections.abc import Callable
from typing import Any, Final

_POLLER: Final = "PollerCompletionQueue"
_MAX_BATCH: Final = 256  # let the loop run other callbacks too


def batch_grpc_events(loop: asyncio.AbstractEventLoop) -> None:
    """Patch the loop to batch grpcio events. Call this before grpcio uses the loop."""
    add_reader = loop.add_reader

    def add(file: Any, callback: Callable[..., Any], *args: Any) -> Any:
        method = getattr(callback, "func", callback)  # unwrap functools.partial
        if type(getattr(method, "__self__", None)).__name__ != _POLLER:
            return add_reader(file, callback, *args)
        descriptor = file if isinstance(file, int) else file.fileno()

        def wake() -> None:
            for _ in range(min(max(_count_readable_bytes(descriptor), 1), _MAX_BATCH)):
                callback(*args)

        return add_reader(file, wake)

    setattr(loop, "add_reader", add)  # noqa: B010 - patches this instance, not its class


def _count_readable_bytes(descriptor: int) -> int:
    (count,) = struct.unpack("i", fcntl.ioctl(descriptor, termios.FIONREAD, b"\0" * 4))
    return int(count)
