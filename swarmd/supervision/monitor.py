"""Monitor a single run of a subprocess: its messages, heartbeats and exit."""

import asyncio
from dataclasses import dataclass
from typing import Final

from swarmd.common import logs
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.errors import ExitStatus
from swarmd.ipc.messages import Down, Failed, Ready, Up
from swarmd.supervision.child import MessageHandler, Spawn
from swarmd.supervision.exits import describe_exit
from swarmd.supervision.worker_restarts import Limits

log = logs.get_logger(__name__)
_STALL_SECONDS: Final = 1.0
_SHORT_SLEEPS: Final = 3
_MIN_SLEEP_SECONDS: Final = 0.05


@dataclass(frozen=True, slots=True)
class ExitInfo:
    """How a run ended. `ready_seconds` is the time since Ready, or None if it was never sent."""

    text: str
    reason: str
    refused: bool = False
    transient: bool = False
    ready_seconds: float | None = None
    clean: bool = False


class ProcessMonitor:
    """A child and its watchdog. Construction spawns the child and may raise OSError."""

    def __init__(
        self,
        name: str,
        spawn: Spawn,
        on_message: MessageHandler,
        *,
        limits: Limits,
        grace_seconds: float,
        clock: Clock,
    ) -> None:
        self._name = name
        self._on_message = on_message
        self._limits = limits
        self._grace_seconds = grace_seconds
        self._clock = clock
        self._has_message = asyncio.Event()
        self._has_reported = False
        self._ready_at: float | None = None
        self._failed = Failed("")
        self._sent_config: tuple[Down, ...] = ()
        self._child = spawn(self._handle_message)

    @property
    def pid(self) -> int:
        return self._child.pid

    def configure(self, messages: tuple[Down, ...]) -> None:
        """Send the configuration messages that have changed since the last call."""
        for message in messages:
            if message not in self._sent_config:
                self._child.send(message)
        self._sent_config = messages

    def send(self, message: Down) -> None:
        """Send a message, unless the child is unconfigured and will load its state later."""
        if self._sent_config:
            self._child.send(message)

    def kill(self) -> None:
        self._child.kill()

    async def run(self, stop: asyncio.Event) -> ExitInfo:
        """Wait for the child to exit. Stop it once `stop` is set, and kill it on cancellation."""
        try:
            async with asyncio.TaskGroup() as group:
                watchdog = group.create_task(self._watch_heartbeats())
                stopper = group.create_task(self._stop_on_request(stop))
                status = await self._child.wait()
                watchdog.cancel()
                stopper.cancel()
        except BaseException:
            self._child.kill()
            await self._child.wait()
            raise
        if status > 0 and not (self._has_reported or self._failed.reason or stop.is_set()):
            self._failed = Failed(await self._child.diagnose_exit())
        return self._exit_info(status)

    def _handle_message(self, message: Up) -> None:
        self._has_reported = True
        self._has_message.set()
        if isinstance(message, Ready) and self._ready_at is None:
            self._ready_at = self._clock.monotonic()
        elif isinstance(message, Failed):
            self._failed = message
        self._on_message(message)

    async def _watch_heartbeats(self) -> None:
        """Kill the child if its event loop is blocked or never starts, but not for a slow host."""
        silence = 0.0
        while (remaining := self._timeout - silence) > _MIN_SLEEP_SECONDS:
            sleep_start, lost_seconds = self._clock.monotonic(), self._child.measure_starvation()
            # Short sleeps at the end reveal a pause of the whole host that ends near the deadline.
            delay = max(min(remaining, _STALL_SECONDS), remaining - _SHORT_SLEEPS * _STALL_SECONDS)
            self._has_message.clear()
            await wait_event(self._has_message, self._clock, delay)
            elapsed = self._clock.monotonic() - sleep_start
            # If this process itself was stopped or starved, heartbeats may be unread: read first.
            if elapsed - delay > _STALL_SECONDS or self._has_message.is_set():
                silence = 0.0
            else:
                silence += elapsed - lost_seconds(elapsed)
        self._failed = Failed(f"sent no heartbeat for {self._timeout:g} s")
        log.error(
            "killing unresponsive subprocess", extra=logs.fields(worker=self._name, pid=self.pid)
        )
        self._child.kill()

    @property
    def _timeout(self) -> float:
        return self._limits.alive_seconds if self._has_reported else self._limits.start_seconds

    async def _stop_on_request(self, stop: asyncio.Event) -> None:
        await stop.wait()
        self._child.terminate()
        await self._clock.sleep(self._grace_seconds)
        log.error(
            "subprocess did not stop within its grace period: killing it",
            extra=logs.fields(worker=self._name, pid=self.pid, seconds=self._grace_seconds),
        )
        self._child.kill()

    def _exit_info(self, status: int) -> ExitInfo:
        uptime = None if self._ready_at is None else self._clock.monotonic() - self._ready_at
        refused = self._failed.cannot_boot or status == ExitStatus.CANNOT_BOOT
        failed = self._failed
        return ExitInfo(
            describe_exit(status), failed.reason, refused, failed.transient, uptime, status == 0
        )
