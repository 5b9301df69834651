"""Keep one subprocess running until it is stopped."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

from swarmd import __version__
from swarmd.common import logs
from swarmd.common.clock import Clock
from swarmd.common.concurrency import first_of, wait_event
from swarmd.errors import CannotBootError, SwarmError
from swarmd.ipc.messages import Alive, Down, Ready, Status, Up
from swarmd.supervision.child import Spawn
from swarmd.supervision.monitor import ExitInfo, ProcessMonitor
from swarmd.supervision.phases import TRANSITIONS, Event, Phase, next_phase
from swarmd.supervision.worker_restarts import Limits, RestartTracker
from swarmd.system.processes.shortages import is_shortage

log = logs.get_logger(__name__)


class WorkerRefusedError(CannotBootError):
    """The subprocess reported an error that a restart cannot fix."""


class WorkerFatalError(SwarmError):
    """The subprocess failed too many times, or needs a parent of its own version."""


@dataclass(frozen=True, slots=True)
class WorkerState:
    """The state of a subprocess. `since` is the Unix time of the last phase change."""

    name: str
    phase: Phase = Phase.STOPPED
    pid: int | None = None
    since: float = 0.0
    restarts: int = 0
    last_exit: str = ""
    reason: str = ""
    version: str = ""
    facts: Mapping[str, str] = field(default_factory=dict)
    was_ready: bool = False  # before its last exit
    is_failing: bool = False  # its last exit was one of many in a row


@dataclass(frozen=True, slots=True, kw_only=True)
class Observers:
    """Callbacks for a subprocess's state changes and messages. They must not raise."""

    on_change: Callable[[WorkerState], None]
    on_message: Callable[[str, Up], None]


async def noop() -> None:
    """Do nothing. This is the default `prepare` hook."""


class Supervisor:
    """The owner of one named subprocess across all its restarts."""

    def __init__(
        self,
        name: str,
        spawn: Spawn,
        observers: Observers,
        *,
        limits: Limits,
        grace_seconds: float,
        clock: Clock,
        rng: Random,
        may_wait: Callable[[], bool],
        may_give_up: Callable[[], bool],
        activation: Callable[[], Awaitable[None]] | None = None,
        prepare: Callable[[], Awaitable[None]] = noop,
    ) -> None:
        """Create a supervisor.

        `may_wait` returns whether to keep retrying after a transient error such as a full disk.
        `may_give_up` returns whether repeated crashes should stop the node.
        `prepare` is awaited before each spawn, so that the spawn itself is fast. `activation` makes
        the subprocess optional: it is awaited before each start, and failures are never fatal.
        """
        self.state = WorkerState(name, since=clock.now())
        self._spawn = spawn
        self._observers = observers
        self._limits = limits
        self._grace_seconds = grace_seconds
        self._clock = clock
        self._restarts = RestartTracker(limits, rng)
        self._stop = asyncio.Event()
        self._monitor: ProcessMonitor | None = None
        self._config_messages: tuple[Down, ...] = ()
        self._may_wait = may_wait
        self._may_give_up = may_give_up
        self._activation = activation
        self._prepare = prepare
        self._version_differs = False

    @property
    def is_stopping(self) -> bool:
        return self._stop.is_set()

    async def run(self) -> None:
        """Keep the subprocess running until `stop`. It has exited when this returns or raises.

        Raise WorkerRefusedError or WorkerFatalError on a permanent failure. Cancellation kills the
        subprocess.
        """
        while await self._wait_for_activation():
            exit_info = await self._run_once()
            if self._stop.is_set():
                self._record_exit(Event.EXITED, exit_info)
                break
            delay = self._handle_exit(exit_info)
            if not exit_info.clean or self._activation is None:
                self._log_restart(exit_info, delay)
            await self._back_off(delay)

    def stop(self) -> None:
        """Send SIGTERM, followed by SIGKILL after the grace period."""
        if not self.is_stopping:
            self._stop.set()
            if Event.STOP in TRANSITIONS[self.state.phase]:
                self._transition(Event.STOP)

    def kill(self) -> None:
        """Kill the subprocess without restarting it."""
        self.stop()
        if self._monitor is not None:
            self._monitor.kill()

    def configure(self, messages: tuple[Down, ...]) -> None:
        """Set the messages for every future child, and send the changes to the current one.

        A child waits until it has received its configuration.
        """
        self._config_messages = messages
        if self._monitor is not None:
            self._monitor.configure(messages)

    def send(self, message: Down) -> None:
        """Send a message to the current child only."""
        if self._monitor is not None:
            self._monitor.send(message)

    async def _wait_for_activation(self) -> bool:
        """Wait until an optional subprocess is needed, and return whether to start it."""
        if self._activation is not None and not self.is_stopping:
            if self.state.phase is Phase.BACKOFF:
                self._transition(Event.STOP)
            await first_of(self._activation(), self._stop.wait())
        return not self.is_stopping

    async def _run_once(self) -> ExitInfo:
        self._transition(Event.SPAWNED, version="", facts={})
        await self._prepare()
        if self.is_stopping:
            return ExitInfo("not started", "")
        try:
            monitor = ProcessMonitor(
                self.state.name,
                self._spawn,
                self._on_message,
                limits=self._limits,
                grace_seconds=self._grace_seconds,
                clock=self._clock,
            )
        except OSError as error:
            return ExitInfo("not started", str(error), transient=is_shortage(error))
        self._monitor = monitor
        try:
            self._update_state(pid=monitor.pid)
            monitor.configure(self._config_messages)
            return await monitor.run(self._stop)
        finally:
            self._monitor = None

    def _handle_exit(self, exit_info: ExitInfo) -> float:
        """Return the restart delay, or raise if the failure is permanent."""
        if self._activation is not None:
            self._record_exit(Event.EXITED, exit_info)
            return (
                0.0
                if exit_info.clean
                else self._restarts.after_optional_exit(exit_info.ready_seconds)
            )
        name = self.state.name
        if exit_info.refused and not (exit_info.transient and self._may_wait()):
            self._record_exit(Event.REFUSED, exit_info)
            msg = f"{name} cannot boot: {exit_info.reason or exit_info.text}"
            raise WorkerRefusedError(msg)
        self._record_exit(Event.EXITED, exit_info)
        delay = self._restart_delay(exit_info)
        if delay is None:
            self._transition(Event.GAVE_UP)
            reason = f": {exit_info.reason}" if exit_info.reason else ""
            msg = f"{name} cannot be kept running: {exit_info.text}{reason}"
            raise WorkerFatalError(msg)
        was_ready = exit_info.ready_seconds is not None
        self._update_state(was_ready=was_ready, is_failing=self._restarts.is_failing)
        return delay

    def _restart_delay(self, exit_info: ExitInfo) -> float | None:
        if exit_info.transient and self._may_wait():
            return self._restarts.after_transient_error()
        if exit_info.ready_seconds is None:
            delay = self._restarts.after_failed_start()
        else:
            delay = self._restarts.after_exit(exit_info.ready_seconds)
        if delay is None and not (self._may_give_up() or self._version_differs):
            return self._restarts.after_transient_error()
        return delay

    async def _back_off(self, seconds: float) -> None:
        """Wait for the restart delay or a stop request."""
        if seconds:
            await wait_event(self._stop, self._clock, seconds)
        if not self.is_stopping:
            self._update_state(restarts=self.state.restarts + 1)

    def _on_message(self, message: Up) -> None:
        if isinstance(message, Ready):
            self._transition(Event.READY, reason="")
        elif isinstance(message, Status):
            self._update_state(facts={**self.state.facts, **message.facts})
        elif isinstance(message, Alive):
            self._version_differs = message.version != __version__
            if message.version != self.state.version:
                self._update_state(version=message.version)
        self._observers.on_message(self.state.name, message)

    def _record_exit(self, event: Event, exit_info: ExitInfo) -> None:
        self._transition(event, pid=None, last_exit=exit_info.text, reason=exit_info.reason)

    def _transition(self, event: Event, **changes: Any) -> None:
        phase = next_phase(self.state.phase, event)
        if phase is not self.state.phase:
            changes |= {"phase": phase, "since": self._clock.now()}
        self._update_state(**changes)

    def _update_state(self, **changes: Any) -> None:
        self.state = replace(self.state, **changes)
        self._observers.on_change(self.state)

    def _log_restart(self, exit_info: ExitInfo, delay: float) -> None:
        facts = {
            "worker": self.state.name,
            "exit": exit_info.text,
            "restart_seconds": round(delay, 3),
        }
        if exit_info.reason:
            facts["reason"] = exit_info.reason
        log.warning("subprocess exited", extra=logs.fields(**facts))
