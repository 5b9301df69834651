"""A simulated supervisord with the plugin, and a client that reaches it without a socket."""

import asyncio
import contextlib
import json
import signal
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from random import Random
from typing import Any, Final

import swarmd
from swarmd.common.clock import Clock
from swarmd.common.concurrency import OwnedTasks, time_limit
from workers.agent.executors.supervisor import rpc
from workers.agent.executors.supervisor.link import Notifications
from workers.agent.executors.supervisor.messages import (
    Changes,
    HostInfo,
    PluginInfo,
    ProgramSettings,
    ProgramStatus,
)
from workers.simulation.engine import FIRST_PID, KILLED, Engine, Process
from workers.simulation.fakes.impairment import Impairment

UID: Final = 1000


@dataclass(slots=True)
class _Program:
    settings: ProgramSettings
    process: Process
    status: ProgramStatus
    sequence: int = 0


class Supervisord(Notifications):
    """The programs of one host. They survive an agent restart."""

    def __init__(self, engine: Engine, clock: Clock, rng: Random) -> None:
        self.impairment = Impairment(rng)
        self._engine = engine
        self._clock = clock
        self._programs: dict[str, _Program] = {}
        self._boot = 0
        self._sequence = 0
        self._subscriber = asyncio.Event()
        self._slow_starts = OwnedTasks()

    def restart(self) -> None:
        """Lose all programs and their processes."""
        self._programs.clear()
        self._boot += 1
        self._engine.lose_processes()
        self._subscriber.set()

    @contextlib.contextmanager
    def listen(self, path: Path, changed: asyncio.Event) -> Iterator[None]:
        self._subscriber = changed
        yield

    @contextlib.contextmanager
    def watch_exit(self, pid: int, changed: asyncio.Event) -> Iterator[None]:
        yield  # `restart` sends a notification

    def respond(self, method: str, *params: Any) -> str:
        """Handle a call in the `swarmd` namespace."""
        boot = str(self._boot)
        match method:
            case "getInfo":
                info = HostInfo(version="4", pid=FIRST_PID, uid=UID, boot=boot, unavailable={})
                return json.dumps(info.to_dict())
            case "getPlugin":
                return PluginInfo.current(swarmd.__version__).to_json()
            case "getChanges":
                whole, programs = params[0] != boot, self._programs.values()
                news = [item.status for item in programs if whole or item.sequence > params[1]]
                return Changes(
                    boot=boot, number=self._sequence, whole=whole, programs=news
                ).to_json()
            case "addTasks":
                for fields in json.loads(params[0]):
                    self._add(ProgramSettings.from_dict(fields))
                return "{}"
            case _:
                return json.dumps(self.apply(method, json.loads(params[0])))

    def apply(self, method: str, task_ids: list[str]) -> dict[str, str]:
        """Start, stop, kill or remove programs, and return the failures by ID."""
        actions: dict[str, Callable[[_Program], None]] = {
            "startTasks": self._start,
            "stopTasks": self._stop,
            "killTasks": self._kill,
            "removeTasks": self._remove,
        }
        failures = {}
        for task_id in task_ids:
            if program := self._programs.get(task_id):
                actions[method](program)
            elif method != "removeTasks":
                failures[task_id] = task_id
        return failures

    def _add(self, settings: ProgramSettings) -> None:
        if settings.id not in self._programs:
            namespec = f"{settings.group}:{settings.name}"
            status = ProgramStatus(id=settings.id, namespec=namespec, state="STOPPED")
            process = self._engine.prepare(settings.id)
            program = self._programs[settings.id] = _Program(settings, process, status)
            process.on_exit = partial(self._reap, program)
            self._update(program)

    def _start(self, program: _Program) -> None:
        if program.status.started or program.status.ended:
            return
        process = program.process
        with contextlib.suppress(OSError):
            Path(program.settings.started_mark).touch()
        process.port = int(program.settings.environment.get("PORT", process.port))
        self._engine.start(process)
        state = "STARTING" if process.behaviour.hangs_starting else "RUNNING"
        self._update(
            program, state=state, pid=process.pid, started=True, started_at=self._clock.now()
        )
        if process.behaviour.hangs_starting:
            _ = self._slow_starts.start(self._finish_start(program))

    async def _finish_start(self, program: _Program) -> None:
        await self._engine.workload.healed.wait()
        if program.status.state == "STARTING":
            self._update(program, state="RUNNING")

    def _stop(self, program: _Program) -> None:
        if not program.status.started:
            self._kill(program)
        elif program.status.state in ("STARTING", "RUNNING"):
            self._update(program, state="STOPPING")
            self._engine.stop(program.process, program.settings.grace_seconds)

    def _kill(self, program: _Program) -> None:
        if program.process.is_running:
            self._update(program, state="STOPPING")
        self._engine.end_run(program.process, KILLED)

    def _remove(self, program: _Program) -> None:
        self._kill(program)
        del self._programs[program.settings.id]

    def _reap(self, program: _Program) -> None:
        code = program.process.exit_code
        if not program.status.started:
            self._update(program, ended=True, failure="stopped before it started")
            return
        self._update(
            program,
            state="STOPPED" if program.status.state == "STOPPING" else "EXITED",
            pid=0,
            ended=True,
            ended_at=self._clock.now(),
            exit_code=code,
            signal=signal.SIGKILL if code == KILLED else 0,
        )

    def _update(self, program: _Program, **changes: Any) -> None:
        self._sequence += 1
        program.status, program.sequence = replace(program.status, **changes), self._sequence
        self._subscriber.set()


class SimulatedClient(rpc.SupervisorClient):
    """The real client with a simulated connection. A call can fail after it has taken effect."""

    def __init__(self, url: str, supervisord: Supervisord) -> None:
        super().__init__(url)
        self._supervisord = supervisord
        self._turn = asyncio.Lock()

    def close(self) -> None:
        self._is_closed = True

    async def _send(self, method: str, params: tuple[Any, ...]) -> Any:
        impairment = self._supervisord.impairment
        with contextlib.suppress(TimeoutError):
            async with self._turn, time_limit(rpc.TIMEOUT):
                await impairment.delay()
                if not impairment.should_fail():
                    response = self._supervisord.respond(method.removeprefix("swarmd."), *params)
                    await impairment.delay()
                    if not impairment.should_fail():
                        return response
        raise rpc.UnreachableError(f"cannot reach supervisord at {self.url}")
