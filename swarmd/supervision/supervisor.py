"""Keep one worker running, restart after restart, until it is to stop."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field, replace
from random import Random
from typing import Any

from swarmd import __version__, logs
from swarmd.clock import Clock, wait_event
from swarmd.errors import CannotBootError, SwarmError
from swarmd.ipc.messages import Alive, Down, Ready, Status, Up
from swarmd.supervision.child import Spawn
from swarmd.supervision.monitor import ExitInfo, ProcessMonitor
from swarmd.supervision.phases import TRANSITIONS, Event, Phase, next_phase
from swarmd.supervision.restarts import Limits, RestartTracker

log = logs.get_logger(__name__)


class WorkerRefusedError(CannotBootError):
    """The worker said that starting it again cannot help."""


class WorkerFatalError(SwarmError):
    """The worker ended too often in a row, or only another parent may help it."""


@dataclass(frozen=True, slots=True)
class WorkerState:
    """What is known of a worker; `since` is wall time, of the last change of `phase`."""

    name: str
    phase: Phase = Phase.STOPPED
    pid: int | None = None
    since: float = 0.0
    restarts: int = 0
    last_exit: str = ""
    reason: str = ""
    version: str = ""
    facts: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True, kw_only=True)
class Observers:
    """Callbacks for a worker's changes of state and its messages. Neither may raise."""

    on_change: Callable[[WorkerState], None]
    on_message: Callable[[str, Up], None]


async def noop() -> None:
    """Prepares what needs no preparation."""


class Supervisor:
    """The one owner of the worker of this name."""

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
        activation: Callable[[], Awaitable[None]] | None = None,
        prepare: Callable[[], Awaitable[None]] = noop,
    ) -> None:
        """`may_wait`: whether a worker that a full disk keeps from its start waits for room.

        `prepare` is waited for before each spawn, which then takes no time.
        `called` makes an optional worker of it: each life begins when that returns, and however
        often it ends, it is not given up.
        """
        self.state = WorkerState(name, since=clock.now())
        self._spawn = spawn
        self._observers = observers
        self._limits = limits
        self._grace_seconds = grace_seconds
        self._clock = clock
        self._restarts = RestartTracker(limits, rng)
        self._stop = asyncio.Event()
        self._life: ProcessMonitor | None = None
        self._brief: tuple[Down, ...] = ()
        self._may_wait = may_wait
        self._called = activation
        self._prepare = prepare
        self._other_version = False

    @property
    def is_stopping(self) -> bool:
        return self._stop.is_set()

    async def run(self) -> None:
        """Keep it running until `stop`; it is gone when this returns or raises.

        Raises WorkerRefusedError or WorkerFatalError when it is no use to go on. Cancelled, it
        kills.
        """
        while await self._wait_called():
            ending = await self._live()
            if self._stop.is_set():
                self._end(Event.EXITED, ending)
                break
            delay = self._after(ending)
            if not ending.clean or self._called is None:
                self._log_restart(ending, delay)
            await self._pause(delay)

    def stop(self) -> None:
        """Take the stop path: TERM, the grace period, KILL. `run` returns when it is gone."""
        if not self.is_stopping:
            self._stop.set()
            if Event.STOP in TRANSITIONS[self.state.phase]:
                self._move(Event.STOP)

    def kill(self) -> None:
        """End it now, for good."""
        self.stop()
        if self._life is not None:
            self._life.kill()

    def configure(self, messages: tuple[Down, ...]) -> None:
        """Send these to every child, to a running one only what is new. Without any, it waits."""
        self._brief = messages
        if self._life is not None:
            self._life.configure(messages)

    def send(self, message: Down) -> None:
        """Tell the running child once; a later child has it in its configuration."""
        if self._life is not None:
            self._life.send(message)

    async def _wait_called(self) -> bool:
        """Whether there is to be a life now; an optional worker first waits for its call."""
        if self._called is not None and not self.is_stopping:
            if self.state.phase is Phase.BACKOFF:
                self._move(Event.STOP)
            waits = [asyncio.ensure_future(one) for one in (self._called(), self._stop.wait())]
            try:
                await asyncio.wait(waits, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for one in waits:
                    one.cancel()
        return not self.is_stopping

    async def _live(self) -> ExitInfo:
        self._move(Event.SPAWNED, version="", facts={})
        await self._prepare()
        if self.is_stopping:
            return ExitInfo("not started", "")
        try:
            life = ProcessMonitor(
                self.state.name,
                self._spawn,
                self._hear,
                limits=self._limits,
                grace_seconds=self._grace_seconds,
                clock=self._clock,
            )
        except OSError as error:
            return ExitInfo("not started", str(error))
        self._life = life
        try:
            self._change(pid=life.pid)
            life.configure(self._brief)
            return await life.run(self._stop)
        finally:
            self._life = None

    def _after(self, ending: ExitInfo) -> float:
        """Seconds to wait before the next life; raises where there should be none."""
        if self._called is not None:
            self._end(Event.EXITED, ending)
            return 0.0 if ending.clean else self._restarts.after_optional_exit(ending.ready_seconds)
        name = self.state.name
        if ending.refused and not (ending.transient and self._may_wait()):
            self._end(Event.REFUSED, ending)
            msg = f"{name} cannot boot: {ending.reason or ending.text}"
            if self._other_version:
                sentence = f"{msg} (its version is not this swarmd's: a restart may help)"
                raise WorkerFatalError(sentence)
            raise WorkerRefusedError(msg)
        self._end(Event.EXITED, ending)
        delay = self._delay(ending)
        if delay is None:
            self._move(Event.GAVE_UP)
            reason = f": {ending.reason}" if ending.reason else ""
            msg = f"{name} cannot be kept running: {ending.text}{reason}"
            raise WorkerFatalError(msg)
        return delay

    def _delay(self, ending: ExitInfo) -> float | None:
        if ending.refused:
            return self._restarts.after_transient_error()
        if ending.ready_seconds is None:
            return self._restarts.after_failed_start()
        return self._restarts.after_exit(ending.ready_seconds)

    async def _pause(self, seconds: float) -> None:
        """Ends at once when a stop is asked for."""
        if seconds:
            await wait_event(self._stop, self._clock, seconds)
        if not self.is_stopping:
            self._change(restarts=self.state.restarts + 1)

    def _hear(self, message: Up) -> None:
        if isinstance(message, Ready):
            self._move(Event.READY, reason="")
        elif isinstance(message, Status):
            self._change(facts={**self.state.facts, **message.facts})
        elif isinstance(message, Alive):
            self._other_version = message.version != __version__
            if message.version != self.state.version:
                self._change(version=message.version)
        self._observers.on_message(self.state.name, message)

    def _end(self, event: Event, ending: ExitInfo) -> None:
        self._move(event, pid=None, last_exit=ending.text, reason=ending.reason)

    def _move(self, event: Event, **changes: Any) -> None:
        phase = next_phase(self.state.phase, event)
        if phase is not self.state.phase:
            changes |= {"phase": phase, "since": self._clock.now()}
        self._change(**changes)

    def _change(self, **changes: Any) -> None:
        self.state = replace(self.state, **changes)
        self._observers.on_change(self.state)

    def _log_restart(self, ending: ExitInfo, delay: float) -> None:
        facts = {"worker": self.state.name, "exit": ending.text, "restart_seconds": round(delay, 3)}
        if ending.reason:
            facts["reason"] = ending.reason
        log.warning("worker exited", extra=logs.fields(**facts))
