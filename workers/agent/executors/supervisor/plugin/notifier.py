"""Notify agents of changes without blocking supervisord.

A notification is a datagram that contains no data of interest. It can be dropped if the agent's
queue is full, because the queued one also makes the agent fetch all changes.
"""

import contextlib
import socket
from typing import Final

_MAX_SUBSCRIBERS: Final = 8  # Normally there is one, or two while an agent is being replaced.


class ChangeNotifier:
    """The subscribed agents, identified by the paths of their datagram sockets."""

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
        self._socket.setblocking(False)
        self._notified: dict[str, bool] = {}

    def subscribe(self, path: str) -> None:
        """Request one notification at the next change. Agents renew this with every fetch."""
        self._notified.pop(path, None)
        while len(self._notified) >= _MAX_SUBSCRIBERS:
            del self._notified[next(iter(self._notified))]
        self._notified[path] = False

    def notify(self) -> None:
        """Notify the agents that have not been notified since their last fetch."""
        for path, notified in list(self._notified.items()):
            if not notified:
                self._send(path)

    def close(self) -> None:
        self._socket.close()

    def _send(self, path: str) -> None:
        self._notified[path] = True
        try:
            with contextlib.suppress(BlockingIOError):
                self._socket.sendto(b"!", path)
        except OSError:  # The agent is no longer listening.
            del self._notified[path]
