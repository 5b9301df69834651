"""Run a changing set of supervised subprocesses."""

import asyncio
from collections.abc import Callable, Mapping
from types import TracebackType
from typing import Self

from swarmd.common.concurrency import wait_any
from swarmd.errors import SwarmError
from swarmd.ipc.messages import Down
from swarmd.ipc.subprocesses import STOP_ORDER
from swarmd.supervision.supervisor import Supervisor, WorkerFatalError, WorkerRefusedError


class WorkerGroup:
    """An async context manager with one supervisor per subprocess. No subprocess outlives it.

    `changed` is called when a supervisor finishes, and must not raise.
    """

    def __init__(self, make: Callable[[str], Supervisor], changed: Callable[[], None]) -> None:
        self.error: SwarmError | None = None
        """The first fatal subprocess error, which makes the node stop."""
        self._create_supervisor = make
        self._on_change = changed
        self._members: dict[str, tuple[Supervisor, asyncio.Task[None]]] = {}
        self._group = asyncio.TaskGroup()

    async def __aenter__(self) -> Self:
        await self._group.__aenter__()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        await self._group.__aexit__(kind, error, traceback)

    def apply(self, briefs: Mapping[str, tuple[Down, ...]]) -> None:
        """Run exactly these subprocesses, each with its configuration messages.

        A subprocess that is stopping must exit before it can be started again.
        """
        for name, (supervisor, _) in self._members.items():
            if name not in briefs:
                supervisor.stop()
        for name, messages in briefs.items():
            if name not in self._members:
                self._start(name)
            supervisor, _ = self._members[name]
            supervisor.configure(messages)

    def send(self, name: str, message: Down) -> None:
        """Send a message to one subprocess, if it is running."""
        if name in self._members:
            supervisor, _ = self._members[name]
            supervisor.send(message)

    def retire(self, name: str) -> None:
        """Stop a subprocess, so that `apply` starts it again with a new supervisor."""
        if name in self._members:
            supervisor, _ = self._members[name]
            supervisor.stop()

    def broadcast(self, sender: str, message: Down) -> None:
        """Forward a message to all subprocesses except its sender."""
        for name, (supervisor, _) in self._members.items():
            if name != sender:
                supervisor.send(message)

    async def stop(self) -> None:
        """Stop the subprocesses in order, waiting for each to exit."""
        for name in STOP_ORDER:
            if name in self._members:
                supervisor, task = self._members[name]
                supervisor.stop()
                await wait_any([task])

    def kill(self) -> None:
        """Kill all subprocesses."""
        for supervisor, _ in self._members.values():
            supervisor.kill()

    def _start(self, name: str) -> None:
        supervisor = self._create_supervisor(name)
        task = self._group.create_task(self._supervise(name, supervisor), name=f"supervise {name}")
        self._members[name] = (supervisor, task)

    async def _supervise(self, name: str, supervisor: Supervisor) -> None:
        try:
            await supervisor.run()
        except (WorkerRefusedError, WorkerFatalError) as error:
            self.error = self.error or error
        finally:
            del self._members[name]
            self._on_change()
