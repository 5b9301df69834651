"""A subprocess's interface to its parent."""

import asyncio
from collections.abc import AsyncIterator, Callable

from swarmd.config import NodeConfig
from swarmd.ipc.messages import Down, Up


class ParentLink:
    """The node configuration and a two-way message channel.

    `send` delivers a message to the parent. Tests can pass a list's `append` method.
    """

    def __init__(self, config: NodeConfig, send: Callable[[Up], None]) -> None:
        self.config = config
        self._send = send
        self._updates: asyncio.Queue[Down | None] = asyncio.Queue()

    def report(self, message: Up) -> None:
        """Send a message without blocking. It is dropped if the parent has exited."""
        self._send(message)

    async def updates(self) -> AsyncIterator[Down]:
        """Yield the messages that follow Configure, until the parent exits.

        Only one consumer is supported. The worker runtime handles LogLevel and UnlockKey itself.
        """
        while (message := await self._updates.get()) is not None:
            yield message

    def deliver(self, message: Down | None) -> None:
        """Queue a message from the parent, or None at end of file."""
        self._updates.put_nowait(message)
