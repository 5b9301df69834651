"""A bounded queue for one direction of a call."""

import asyncio
from collections import deque
from collections.abc import AsyncIterator
from typing import Final

from swarmd.api.protos.node_calls_pb2 import CallFrame

_MAX_FRAMES: Final = 2


class Pipe:
    """A queue with one writer and one reader. Closing it does not discard queued frames."""

    def __init__(self) -> None:
        self._frames: deque[CallFrame] = deque()
        self._changed = asyncio.Event()
        self._is_closed = False

    async def put(self, frame: CallFrame) -> None:
        """Wait for space and queue the frame, or discard it if the pipe is closed."""
        while len(self._frames) >= _MAX_FRAMES and not self._is_closed:
            await self._wait()
        if not self._is_closed:
            self._frames.append(frame)
            self._changed.set()

    def close(self) -> None:
        self._is_closed = True
        self._changed.set()

    async def __aiter__(self) -> AsyncIterator[CallFrame]:
        while self._frames or not self._is_closed:
            if self._frames:
                self._changed.set()
                yield self._frames.popleft()
            else:
                await self._wait()

    async def _wait(self) -> None:
        self._changed.clear()
        await self._changed.wait()
