"""The Node class, which runs the subprocesses of one state directory.

    call      before start           running            stopping           closed
    start()   runs                   NodeStartedError   NodeStoppedError   error or NodeStoppedError
    stop()    NodeNotStartedError    stops, waits       waits              returns, or the error
    err()     waits                  waits              waits              the error, or none

Cancelling a call returns immediately and does not affect the node.
"""

import asyncio
import contextlib
import errno
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from random import Random, SystemRandom
from typing import Any, Final

import swarmd
from swarmd.common import logs
from swarmd.common.clock import Clock, SystemClock
from swarmd.common.concurrency import first_of
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, SwarmError
from swarmd.ipc.messages import (
    WORKER,
    CertificateRenewed,
    Configure,
    Locked,
    LogLevel,
    Networked,
    NodeChanged,
    Quorum,
    StopTasks,
    TasksStopped,
    UnlockKey,
    Up,
    encode,
)
from swarmd.ipc.pipe import MAX_LINE_BYTES
from swarmd.ipc.subprocesses import AGENT_WORKER, MANAGER_WORKER, NAMES_WORKER, WEB_WORKER
from swarmd.node import plan
from swarmd.node.errors import (
    NodeBrokenError,
    NodeKilledError,
    NodeNotStartedError,
    NodeStartedError,
    NodeStoppedError,
)
from swarmd.node.foreign import refuse_raft_log, refuse_unfinished_restore
from swarmd.node.listeners import Listeners
from swarmd.node.lock import explain_loss, hold_lock, wait_lost
from swarmd.node.option_warnings import option_warnings
from swarmd.node.phases import NodeEvent, NodePhase, next_phase
from swarmd.node.report import describe, keep_report
from swarmd.node.worker_group import WorkerGroup
from swarmd.state.quorum_file import is_shared
from swarmd.state.state_dir import StateDir
from swarmd.state.supervisord_files import link_socket
from swarmd.supervision.child import Spawn, spawner
from swarmd.supervision.command import Command, worker_command
from swarmd.supervision.phases import Phase
from swarmd.supervision.supervisor import Observers, Supervisor, WorkerRefusedError, WorkerState
from swarmd.supervision.template import Template
from swarmd.supervision.worker_restarts import Limits
from swarmd.system.processes.boot_ids import process_identity

log = logs.get_logger(__name__)
_STOP_TASKS_ATTEMPTS: Final = 3
_AGENT_BACKOFF_SECONDS: Final = 5.0  # Without an agent, nothing restarts a task.
_LINK_RETRY_SECONDS: Final = 2.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Dependencies:
    """The node's external dependencies, which tests replace."""

    clock: Clock = field(default_factory=SystemClock)
    random: Random = field(default_factory=SystemRandom)
    limits: Limits = field(default_factory=Limits)
    command: Callable[[str], Command] = worker_command
    template: Template = field(default_factory=partial(Template, os.environ))
    spawner: Callable[[Command, Limits, int, Mapping[str, str], Template], Spawn] = spawner


class Node:
    """A cluster node. It can be started once, and stopped any number of times."""

    def __init__(self, config: NodeConfig, dependencies: Dependencies | None = None) -> None:
        self.started = asyncio.Event()
        self.ready = asyncio.Event()
        self.stopped = asyncio.Event()
        self.closed = asyncio.Event()
        self._config = config
        self._dependencies = dependencies or Dependencies()
        self._state_dir = StateDir(config.state_dir)
        self._real_state_dir = os.path.realpath(config.state_dir)
        self._facts = plan.NodeFacts(joins=bool(config.join_addr))
        self._log_level = config.log_level
        self._phase = NodePhase.NEW
        self._error: SwarmError | None = None
        self._workers: dict[str, WorkerState] = {}
        self._worker_group: WorkerGroup | None = None
        self._changed = asyncio.Event()
        self._is_blocked = asyncio.Event()
        self._obstacle = ""
        self._report_change: Callable[[], None] = lambda: None
        self._started_monotonic = 0.0
        self._started_at = 0.0
        self._process_identity = process_identity(os.getpid())
        self._stopping_tasks = False
        self._warnings: list[str] = []
        self._task: asyncio.Task[None] | None = None

    async def start(self) -> None:
        """Start the node in the background. The module docstring lists the errors."""
        if self.closed.is_set():
            raise self._error or NodeStoppedError
        if self.stopped.is_set():
            raise NodeStoppedError
        if self.started.is_set():
            raise NodeStartedError
        self.started.set()
        self._transition(NodeEvent.START)
        self._started_monotonic = self._dependencies.clock.monotonic()
        self._started_at = self._dependencies.clock.now()
        self._task = asyncio.create_task(self._run(), name="node")  # noqa: TID251 - the root task

    async def stop(self) -> None:
        """Stop the node and wait for it to close. Raise the node's error, if any."""
        if not self.started.is_set():
            raise NodeNotStartedError
        self.ask_to_stop()
        error = await self.err()
        if error is not None:
            raise error

    async def wait_ready(self) -> None:
        """Wait until the node is ready. If it closes first, raise the reason.

        Also raise CannotBootError if it stays up for its tasks, but needs a repair.
        """
        await first_of(self.ready.wait(), self.closed.wait(), self._is_blocked.wait())
        if not (self.ready.is_set() or self.closed.is_set()):
            raise WorkerRefusedError(self._obstacle)
        if not self.ready.is_set():
            raise self._error or NodeStoppedError

    async def err(self) -> SwarmError | None:
        """Wait until the node is closed, and return its error or None."""
        await self.closed.wait()
        return self._error

    def kill(self) -> None:
        """Kill the subprocesses without a graceful stop."""
        if self.started.is_set() and not self.closed.is_set():
            self._error = self._error or NodeKilledError()
            self.ask_to_stop()
            if self._worker_group is not None:
                self._worker_group.kill()

    def set_log_level(self, level: str) -> None:
        """Set the log level of all subprocesses."""
        self._log_level = level
        self._changed.set()

    def shut_down(self) -> None:
        """Begin to stop the tasks and then the node. A later stop request ends the wait."""
        self.ask_to_stop()
        self._stopping_tasks = True

    def ask_to_stop(self) -> None:
        """Begin a graceful stop without waiting for it."""
        self._stopping_tasks = False
        if not self.closed.is_set():
            self.stopped.set()
            self._changed.set()

    async def _run(self) -> None:
        try:
            await self._run_with_lock()
        except SwarmError as error:
            self._error = self._error or error
        except Exception as error:
            log.exception("node failed unexpectedly")
            self._error = NodeBrokenError(f"internal error: {error!r}")
            self._error.__cause__ = error
        finally:
            self._finish()
            self.closed.set()

    async def _run_with_lock(self) -> None:
        try:
            refuse_raft_log(self._state_dir, self._certified_role())
            refuse_unfinished_restore(self._state_dir)
            self._state_dir.make()
        except OSError as error:
            msg = f"cannot use the state directory: {error}"
            raise CannotBootError(msg) from error
        clock = self._dependencies.clock
        async with hold_lock(self._state_dir.lock, clock, self.stopped) as lock:
            if lock is None:
                return
            self._state_dir.make_volatile()
            self._facts = replace(
                self._facts,
                role=self._certified_role(),
                quorum=is_shared(self._state_dir.quorum),
                has_tasks=None if os.path.lexists(self._state_dir.tasks_db) else False,  # noqa: ASYNC240
            )
            async with keep_report(self._state_dir.node_report, self._describe) as report:
                self._report_change = report.change
                async with asyncio.TaskGroup() as group:
                    watch = group.create_task(self._watch_state_dir(lock), name="state directory")
                    link = group.create_task(self._link_supervisord(), name="supervisord socket")
                    try:
                        may_wait = self._facts.has_tasks is not False
                        async with Listeners(self._config, may_wait=may_wait) as listeners:
                            upkeep = group.create_task(
                                listeners.maintain(clock, self._on_listeners)
                            )
                            try:
                                await self._run_workers(lock, listeners)
                            finally:
                                upkeep.cancel()
                    except SwarmError as error:
                        self._error = self._error or error
                        self._finish()
                    finally:
                        watch.cancel()
                        link.cancel()
            self._state_dir.prune_volatile()

    def _on_listeners(self, has_new_socket: bool) -> None:
        if has_new_socket and self._worker_group is not None:
            self._worker_group.retire(WEB_WORKER)  # It inherits the sockets when it starts.
        self._changed.set()

    async def _watch_state_dir(self, lock: int) -> None:
        await wait_lost(lock, self._state_dir.lock, self._dependencies.clock)
        error = await explain_loss(self._state_dir, self._dependencies.clock)
        self._error = self._error or error
        self._changed.set()

    async def _link_supervisord(self) -> None:
        """Make supervisorctl work once the disk has recovered from a start on a read-only one."""
        while True:
            with contextlib.suppress(OSError):
                return link_socket(self._state_dir.root)
            await self._dependencies.clock.sleep(_LINK_RETRY_SECONDS)

    async def _run_workers(self, lock: int, listeners: Listeners) -> None:
        """Run the planned subprocesses until a stop request or a fatal error."""
        configure = Configure(self._config.to_json(), swarmd.__version__)
        if len(encode(configure)) > MAX_LINE_BYTES:
            longest = plan.longest_option(self._config)
            msg = f"the options are too long to pass to a subprocess; the longest is {longest}"
            raise CannotBootError(msg)

        def supervisor(name: str) -> Supervisor:
            return self._create_supervisor(name, lock, listeners if name == WEB_WORKER else None)

        async with WorkerGroup(supervisor, self._changed.set) as workers:
            self._worker_group = workers
            while not (self.stopped.is_set() or self._error or workers.error):
                self._changed.clear()
                self._facts = plan.with_listeners(
                    replace(self._facts, web=bool(listeners.descriptors)),
                    listeners.problem,
                    self._workers.get(MANAGER_WORKER),
                )
                workers.apply(
                    plan.config_messages(self._facts, configure, LogLevel(self._log_level))
                )
                self._update_warnings()
                self._check_ready()
                self._check_blocked()
                await self._changed.wait()
            self._transition(NodeEvent.STOP if self.stopped.is_set() else NodeEvent.FAIL)
            await self._stop_tasks(workers)
            self._dependencies.template.close()
            await workers.stop()
        self._error = self._error or workers.error
        self._finish()

    async def _stop_tasks(self, workers: WorkerGroup) -> None:
        """Wait for the agent to stop the tasks, if requested, while the manager and DNS still run.

        Grace periods are unbounded, so there is no timeout. If the agent cannot stop the tasks,
        the requester stops them after the node has exited.
        """
        requested: set[int] = set()
        attempts: set[int] = set()
        while self._stopping_tasks and not (self._error or workers.error):
            self._changed.clear()
            agent = self._workers.get(AGENT_WORKER)
            if agent is None or agent.version not in ("", swarmd.__version__):
                return
            attempts.add(agent.restarts)
            if len(attempts) > _STOP_TASKS_ATTEMPTS:
                return
            if agent.pid and "tasks" in agent.facts:
                if agent.pid not in requested:
                    requested.add(agent.pid)
                    workers.send(agent.name, StopTasks())
            elif self._facts.locked or not self.ready.is_set():
                return  # the agent may never start managing tasks
            await self._changed.wait()

    def _update_warnings(self) -> None:
        warnings = option_warnings(self._config, self._facts)
        if warnings == self._warnings:
            return
        for warning in warnings:
            if warning not in self._warnings:
                log.warning("option not applied", extra=logs.fields(reason=warning))
        self._warnings = warnings
        self._report_change()

    def _create_supervisor(self, name: str, lock: int, listeners: Listeners | None) -> Supervisor:
        dependencies, command = self._dependencies, self._dependencies.command(name)
        activation = _activate_immediately if name in plan.OPTIONAL else None
        limits = dependencies.limits
        if name == AGENT_WORKER and limits.longest_backoff_seconds > _AGENT_BACKOFF_SECONDS:
            limits = replace(limits, longest_backoff_seconds=_AGENT_BACKOFF_SECONDS)
        if listeners:
            command = replace(
                command, listeners=listeners.descriptors, user_listeners=listeners.user_descriptors
            )
        return Supervisor(
            name,
            dependencies.spawner(
                command, dependencies.limits, lock, os.environ, dependencies.template
            ),
            Observers(on_change=self._on_worker_change, on_message=self._on_message),
            limits=limits,
            grace_seconds=command.grace_seconds,
            clock=dependencies.clock,
            rng=dependencies.random,
            may_wait=lambda: self.ready.is_set() or self._facts.has_tasks is not False,
            may_give_up=lambda: plan.may_give_up(self._facts, name),
            activation=listeners.wait_client if listeners else activation,
            prepare=partial(dependencies.template.prepare, command.module),
        )

    def _on_worker_change(self, state: WorkerState) -> None:
        self._workers[state.name] = state
        if state.name == NAMES_WORKER:
            self._facts = plan.with_dns_state(self._facts, state)
        elif state.name == AGENT_WORKER:
            self._facts = replace(self._facts, agent=state)
        if state.is_failing:
            self._dependencies.template.close()  # It would keep the code from before a repair.
        self._changed.set()
        self._report_change()

    def _on_message(self, worker: str, message: Up) -> None:
        if isinstance(message, NodeChanged):
            self._facts = plan.with_identity(self._facts, worker, message)
            self._changed.set()
            self._report_change()
        elif isinstance(message, Locked | UnlockKey):
            self._facts = plan.with_lock(self._facts, message)
            self._changed.set()
            self._report_change()
        elif isinstance(message, TasksStopped):
            self._stopping_tasks = False
            self._changed.set()
        elif isinstance(message, Quorum):
            self._facts = replace(self._facts, quorum=message.shared)
            self._changed.set()
        elif isinstance(message, Networked):
            self._facts = replace(self._facts, networked=message.carries)
            self._changed.set()
        elif isinstance(message, CertificateRenewed) and self._worker_group is not None:
            self._worker_group.broadcast(worker, message)
        elif (facts := plan.with_health(self._facts, worker, message)) != self._facts:
            self._facts = facts
            self._changed.set()
            self._report_change()

    def _check_blocked(self) -> None:
        previous, self._obstacle = self._obstacle, plan.obstacle(self._facts)
        if not self._obstacle:
            self._is_blocked.clear()
        elif not previous:
            self._is_blocked.set()
            log.error("node is degraded", extra=logs.fields(reason=self._obstacle))

    def _check_ready(self) -> None:
        running = {name for name, state in self._workers.items() if state.phase is Phase.RUNNING}
        if self._phase is NodePhase.STARTING and not plan.missing(self._facts, running):
            self._transition(NodeEvent.READY)
            self.ready.set()
            elapsed = self._dependencies.clock.monotonic() - self._started_monotonic
            facts = {"node": self._facts.node_id, "role": self._facts.role}
            log.info("node is ready", extra=logs.fields(**facts, seconds=round(elapsed, 3)))

    def _certified_role(self) -> str:
        try:
            role = plan.role_in_certificate(self._state_dir.node_certificate.read_bytes())
            return WORKER if role and self._state_dir.stays_worker.exists() else role
        except (FileNotFoundError, NotADirectoryError):
            return ""
        except OSError as error:
            if error.errno == errno.EIO:
                return ""  # The subprocess that needs it reports the error.
            msg = f"cannot read the node's certificate: {error}"
            raise CannotBootError(msg) from error

    def _describe(self) -> dict[str, Any]:
        return {
            "version": swarmd.__version__,
            "pid": os.getpid(),
            "parent": os.getppid(),
            "process": self._process_identity,
            "state_dir": self._real_state_dir,
            "started": self._started_at,
            **_supervisord_info(os.environ),
            "control_api": str(self._config.listen_control_api),
            "options": self._config.public_options(),
            "warnings": self._warnings,
            **describe(self._facts, self._phase, self._workers.values(), self._error),
        }

    def _finish(self) -> None:
        if self._phase in {NodePhase.STARTING, NodePhase.READY}:
            self._transition(NodeEvent.FAIL)
        if self._phase is NodePhase.STOPPING:
            self._transition(NodeEvent.END)

    def _transition(self, event: NodeEvent) -> None:
        self._phase = next_phase(self._phase, event)
        self._report_change()


async def _activate_immediately() -> None:
    """Activate an optional subprocess that does not wait for a client."""


def _supervisord_info(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the URL of the supervisord that started this process, and the program name."""
    names = [environment.get(f"SUPERVISOR_{part}_NAME", "") for part in ("GROUP", "PROCESS")]
    url = environment.get("SUPERVISOR_SERVER_URL", "")
    return {"supervisord": url, "program": ":".join(names) if any(names) else ""}
