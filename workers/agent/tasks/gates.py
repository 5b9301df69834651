"""Hold the tasks of a supervisord.conf at their stack's gate, and start them by priority.

`swarmd.state.stack_gates` describes the gate. A held task is retried when the phase changes.
"""

import asyncio
import contextlib
import re
from collections import defaultdict
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api.conditions import TaskCondition
from swarmd.api.task_labels import TaskLabel
from swarmd.common.clock import Clock
from swarmd.common.concurrency import wait_event
from swarmd.common.logs import fields, get_logger
from swarmd.errors import ExitStatus, FailedPreconditionError, UnavailableError
from swarmd.rpc.node_calls import NodeStream
from swarmd.rules import supervisor_programs
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.rules.supervisor_programs import Rank
from swarmd.state.stack_gates import Gate, Phase
from swarmd.state.stack_units import StackUnit, is_blocked
from swarmd.state.state_dir import StateDir
from swarmd.system.service_managers.units import show_unit, systemctl
from swarmd.system.trees import remove_tree
from workers.agent.executors.errors import NotReadyError
from workers.agent.tasks.task_manager import TaskManager
from workers.common.reconcile import report_problem

log = get_logger(__name__)

_STACK_NAME: Final = re.compile(r"[\w-]{1,63}", re.ASCII)
_AT_REST: Final = (Phase.NEW, Phase.STOPPED)
_POLL_SECONDS: Final = 0.1
_IDLE_POLL_SECONDS: Final = 0.5
_TURN_SECONDS: Final = 3.0  # without progress, after which a priority no longer delays the next
_UNIT_SECONDS: Final = 3.0
_ENDPOINT_SECONDS: Final = 10.0  # for the endpoint's process to appear
_FILES_SECONDS: Final = 80.0  # for it to apply the files
_NO_ENDPOINT: Final = "its endpoint did not apply the files, so the stored programs run"


class _Unit(NamedTuple):
    name: str
    is_due: bool = True
    """Whether a boot starts it."""
    is_attached: bool = True
    """False if an edit has replaced the holder, so that it runs supervisord."""

    def describe_hold(self, stack: str, *, is_stopped: bool) -> str:
        if self.is_due and not is_stopped:
            return TaskCondition.AWAITS_UNIT.text(self.name)
        command = f"systemctl start {self.name}" if self.is_attached else f"swarmd rm {stack}"
        return TaskCondition.STACK_STOPPED.text(command)


@dataclass(slots=True)
class _Stack:
    """What the agent knows about one stack."""

    name: str
    endpoints: dict[str, TaskManager] = field(default_factory=dict)
    """The endpoint's tasks that have not exited."""
    expects_endpoint: bool = False
    held: dict[str, TaskManager] = field(default_factory=dict)
    phase: Phase = Phase.NEW
    """The phase in which they were held."""
    held_since: float | None = None
    """Since when a program has waited for the endpoint."""
    is_forced_open: bool = False
    """Whether the gate could not be written."""
    starting: dict[str, Rank] = field(default_factory=dict)
    first: Rank | None = None
    progress_at: float = 0.0
    """When a task of the `first` rank last changed."""
    turns: defaultdict[Rank, asyncio.Event] = field(
        default_factory=lambda: defaultdict(asyncio.Event)
    )
    note: str = ""
    loss: str = ""
    """What was wrong with the unit when the held tasks were last retried."""
    has_failed_unit: bool = False
    unit_check_at: float = 0.0

    def retry_held(self) -> None:
        for manager in self.held.values():
            manager.retry()


class Gates:
    """The gates of this node's stacks. It ignores all other tasks."""

    def __init__(self, state_dir: StateDir, clock: Clock) -> None:
        self._state_dir = state_dir
        self._clock = clock
        self._stacks: dict[str, _Stack] = {}
        self._units: dict[str, _Unit] = {}
        self._changed = asyncio.Event()

    async def prepare(self) -> None:
        """Create the gates of the units after a boot. No task may start before this."""
        for unit in StackUnit.read_all(self._state_dir):
            properties = await asyncio.to_thread(show_unit, "--", unit.name)
            if properties.get("LoadState") == "not-found":  # its package was removed
                continue
            gate = Gate.of_unit(self._state_dir, unit.stack)
            if is_blocked(unit.name):  # Stored data: 0.7.0 failed to convert it. It never starts.
                if gate.phase is Phase.NEW:
                    with contextlib.suppress(OSError):
                        await asyncio.to_thread(remove_tree, gate.directory)
                continue
            command = properties.get("ExecStart", str(gate.directory))
            is_attached = str(gate.directory) in command or unit.has_lost_drop_in
            is_due = is_attached and properties.get("UnitFileState") in ("enabled", "generated")
            self._units[unit.stack] = _Unit(unit.name, is_due, is_attached)
            try:
                gate.create(unit.uid)
            except OSError as error:
                log.warning("cannot prepare a unit", extra=fields(unit=unit.name, reason=error))

    def adopt(self, running: api.Task) -> None:
        """Open the gate of a task that runs in this boot, in case its record was lost."""
        if rank := _rank(running):
            with contextlib.suppress(OSError):
                self._gate(rank.stack).advance(Phase.NEW, Phase.RUNNING)
            self._stacks.setdefault(rank.stack, _Stack(rank.stack))
            self._changed.set()

    def observe(self, manager: TaskManager) -> None:
        """Record a task's new status or assignment."""
        if (rank := _rank(manager.task)) is None:
            return
        stack, task_id = self._stack(rank), manager.task.id
        if manager.has_exited:
            stack.held.pop(task_id, None)
            stack.endpoints.pop(task_id, None)
        elif not rank.is_program:
            stack.endpoints[task_id] = manager
        if not rank.is_program:
            stack.expects_endpoint |= manager.should_run
        elif manager.is_starting:
            stack.starting[task_id] = rank
        else:
            stack.starting.pop(task_id, None)
        if rank == stack.first:
            stack.progress_at = self._clock.monotonic()
        self._changed.set()

    def require_open(self, manager: TaskManager) -> None:
        """Raise NotReadyError while the task's gate holds it."""
        if (rank := _rank(manager.task)) is None:
            return
        stack, gate = self._stack(rank), self._gate(rank.stack)
        self._follow(stack, phase := gate.phase)
        if reason := self._describe_hold(stack, gate, phase, is_program=rank.is_program):
            stack.held[manager.task.id] = manager
            self._changed.set()
            raise NotReadyError(reason)
        stack.held.pop(manager.task.id, None)

    async def wait_turn(self, manager: TaskManager) -> None:
        """Wait for the programs with a lower priority. A restart after a crash does not."""
        self.require_open(manager)
        if (rank := _rank(manager.task)) is None:
            return
        stack = self._stack(rank)
        has_crashed = TaskLabel.RESTART_ATTEMPT.read(manager.task) or manager.state.restarts
        is_first = rank <= min(stack.starting.values(), default=rank)
        if not (is_first or (has_crashed and stack.phase is not Phase.OPEN)):
            self._changed.set()
            await stack.turns[rank].wait()
            self.require_open(manager)

    def has_stopped(self, task: api.Task) -> bool:
        """Return whether a task that has just ended was stopped with its stack."""
        rank = _rank(task)
        return rank is not None and self._gate(rank.stack).take_mark(task.id)

    async def start_stack(self, request: bytes, _stream: NodeStream) -> None:
        """Start a stopped stack for `swarmd start`, which itself starts the programs by name."""
        stack = request.decode(errors="replace")
        gate = self._gate(stack)
        if _STACK_NAME.fullmatch(stack) and gate.phase in _AT_REST:
            if loss := self._describe_loss(stack):
                raise FailedPreconditionError(loss)
            gate.enter(Phase.NEW)
            self._changed.set()
            if gate.has_unit:
                name = self._unit(stack).name
                with contextlib.suppress(UnavailableError):  # this resets its start limit
                    await asyncio.to_thread(systemctl, "reset-failed", "--", name)
                if known := self._stacks.get(stack):  # so that another failure is a new report
                    known.has_failed_unit = False
                    known.retry_held()
                await asyncio.to_thread(systemctl, "start", "--no-block", "--", name)

    async def run(self) -> None:
        """Follow the gates until cancelled. This is idle while all programs run."""
        while True:
            self._changed.clear()
            await self._check_units()
            waits = [self._reconcile(stack) for stack in list(self._stacks.values())]
            await wait_event(self._changed, self._clock, min(filter(None, waits), default=None))

    async def _check_units(self) -> None:
        """Follow the units of the stacks that are held."""
        for stack in list(self._stacks.values()):
            is_idle = stack.held and stack.phase in _AT_REST and self._gate(stack.name).has_unit
            if is_idle and (now := self._clock.monotonic()) >= stack.unit_check_at:
                stack.unit_check_at = now + _UNIT_SECONDS
                await self._check_unit(stack, self._unit(stack.name))

    async def _check_unit(self, stack: _Stack, unit: _Unit) -> None:
        """Notice a failed start, and retry one that gave up on this node, as on a drained one."""
        properties = await asyncio.to_thread(show_unit, "--", unit.name)
        state = properties.get("ActiveState"), properties.get("ExecMainStatus")
        has_given_up = state == ("failed", str(ExitStatus.CANNOT_BOOT.value))
        if has_given_up and unit.is_due and stack.phase is Phase.NEW:
            with contextlib.suppress(UnavailableError):
                await asyncio.to_thread(systemctl, "start", "--no-block", "--", unit.name)
        has_failed = properties.get("Result", "success") != "success" and state[0] != "inactive"
        if has_failed != stack.has_failed_unit:
            stack.has_failed_unit = has_failed
            stack.retry_held()

    def _stack(self, rank: Rank) -> _Stack:
        return self._stacks.setdefault(rank.stack, _Stack(rank.stack))

    def _gate(self, stack: str) -> Gate:
        return Gate.find(self._state_dir, stack)

    def _describe_hold(self, stack: _Stack, gate: Gate, phase: Phase, *, is_program: bool) -> str:
        is_stopped = phase is Phase.STOPPED or (phase is Phase.STOPPING and is_program)
        if refusal := self._find_refusal(stack, gate, phase):
            return TaskCondition.STACK_REFUSED.text(refusal)
        if gate.has_unit and (is_stopped or phase is Phase.NEW):
            return self._unit(stack.name).describe_hold(stack.name, is_stopped=is_stopped)
        if is_stopped:
            return TaskCondition.STACK_STOPPED.text(f"swarmd start {stack.name}")
        lacks_endpoint = phase is Phase.NEW and not stack.expects_endpoint  # it was stopped by name
        if phase.is_open or stack.is_forced_open or lacks_endpoint or not is_program:
            return ""
        return TaskCondition.WAITING.text("its stack to start")

    def _find_refusal(self, stack: _Stack, gate: Gate, phase: Phase) -> str:
        """Return why a stack is at rest although nobody may have wanted that, or ""."""
        if phase not in _AT_REST:
            return ""
        note = gate.note if phase is Phase.STOPPED else ""
        if stack.has_failed_unit and not note:
            note = f"its unit has failed; see `systemctl status {self._unit(stack.name).name}`"
        return self._describe_loss(stack.name) or note

    def _describe_loss(self, stack: str) -> str:
        unit = StackUnit.read(self._state_dir, stack) if self._gate(stack).has_unit else None
        return unit.describe_loss() if unit else ""

    def _unit(self, stack: str) -> _Unit:
        if stack not in self._units:  # it was moved since this agent started
            unit = StackUnit.read(self._state_dir, stack)
            self._units[stack] = _Unit(unit.name if unit else "supervisor.service")
        return self._units[stack]

    def _follow(self, stack: _Stack, phase: Phase) -> None:
        """Retry the held tasks if the phase has changed."""
        if phase is not stack.phase:
            stack.phase, stack.held_since, stack.is_forced_open = phase, None, False
            stack.progress_at, stack.has_failed_unit = self._clock.monotonic(), False
            stack.retry_held()

    def _reconcile(self, stack: _Stack) -> float | None:
        """Let the next tasks start, and return the seconds until the next check, if any."""
        gate = self._gate(stack.name)
        self._follow(stack, gate.phase)
        if stack.phase.is_start and (stack.phase is not Phase.NEW or not gate.has_unit):
            self._limit_wait(stack, gate)
        if stack.held and (loss := self._describe_loss(stack.name)) != stack.loss:
            stack.loss = loss
            stack.retry_held()
        self._give_turns(stack)
        if stack.phase is Phase.OPEN and not stack.starting:
            with contextlib.suppress(OSError):
                gate.advance(Phase.OPEN, Phase.RUNNING)
        if (note := gate.note if stack.phase.is_open else "") != stack.note:
            stack.note = note
            text = note and f"stack {stack.name}: {note}"
            report_problem(ProblemKind.TASKS, text, source=f"stack {stack.name}")
        if stack.held or stack.starting:
            is_idle = stack.phase is Phase.STOPPED or (stack.phase is Phase.NEW and gate.has_unit)
            return _IDLE_POLL_SECONDS if is_idle else _POLL_SECONDS
        return _IDLE_POLL_SECONDS if stack.note else None

    def _limit_wait(self, stack: _Stack, gate: Gate) -> None:
        """Run the stored programs if the endpoint cannot, as without a manager for its password."""
        if stack.is_forced_open or stack.held.keys().isdisjoint(stack.starting):
            return
        now = self._clock.monotonic()
        if stack.held_since is None:
            stack.held_since = now
        has_process = any(manager.state.is_started for manager in stack.endpoints.values())
        if now - stack.held_since < (_FILES_SECONDS if has_process else _ENDPOINT_SECONDS):
            return
        try:
            gate.set_note(_NO_ENDPOINT)
            gate.advance(stack.phase, Phase.OPEN)
        except OSError:
            stack.is_forced_open = True
            stack.retry_held()

    def _give_turns(self, stack: _Stack) -> None:
        now, is_held = self._clock.monotonic(), stack.held and not stack.phase.is_open
        if now - stack.progress_at > _TURN_SECONDS and not is_held:
            stack.starting = {k: rank for k, rank in stack.starting.items() if rank != stack.first}
        if (first := min(stack.starting.values(), default=None)) != stack.first:
            stack.first, stack.progress_at = first, now
        for rank in [rank for rank in stack.turns if first is None or rank <= first]:
            stack.turns.pop(rank).set()


def _rank(task: api.Task) -> Rank | None:
    """Return the rank of a task whose stack's name can be that of a file."""
    rank = supervisor_programs.rank_of(task)
    return rank if rank and _STACK_NAME.fullmatch(rank.stack) else None
