"""Fake subprocesses whose messages and exits are controlled by the test."""

import asyncio
import itertools
from collections.abc import Callable

from swarmd.ipc.messages import Down, Up

_pids = itertools.count(1000)


class FakeChild:
    """A subprocess that exits on SIGKILL, and on SIGTERM unless `ignores_stop` is set."""

    def __init__(self, on_message: Callable[[Up], None], *, ignores_stop: bool = False) -> None:
        self.pid = next(_pids)
        self.emit = on_message
        self.sent: list[Down] = []
        self.signals: list[str] = []
        self.silence_reason = ""
        self._ignores_stop = ignores_stop
        self._exit_status: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    def send(self, message: Down) -> None:
        self.sent.append(message)

    def terminate(self) -> None:
        self.signals.append("TERM")
        if not self._ignores_stop:
            self.exit(0)

    def kill(self) -> None:
        self.signals.append("KILL")
        self.exit(-9)

    def exit(self, status: int) -> None:
        if not self._exit_status.done():
            self._exit_status.set_result(status)

    def measure_starvation(self) -> Callable[[float], float]:
        return lambda _: 0.0

    async def wait(self) -> int:
        return await asyncio.shield(self._exit_status)

    async def diagnose_exit(self) -> str:
        return self.silence_reason


class FakeSpawn:
    """A factory that records the children it creates, or raises `error` if that is set."""

    def __init__(self, *, ignores_stop: bool = False) -> None:
        self.children: list[FakeChild] = []
        self.error: OSError | None = None
        self._ignores_stop = ignores_stop
        self._spawned = asyncio.Event()

    def __call__(self, on_message: Callable[[Up], None]) -> FakeChild:
        if self.error is not None:
            raise self.error
        self.children.append(FakeChild(on_message, ignores_stop=self._ignores_stop))
        self._spawned.set()
        return self.children[-1]

    async def wait_child(self, count: int) -> FakeChild:
        """Wait until `count` children have been started, and return the last of them."""
        while len(self.children) < count:
            self._spawned.clear()
            await self._spawned.wait()
        return self.children[count - 1]


async def until(condition: Callable[[], object]) -> None:
    """Yield to the event loop until the condition is true. The test timeout bounds the wait."""
    while not condition():  # noqa: ASYNC110  there is no event to wait for
        await asyncio.sleep(0)
