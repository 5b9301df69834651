"""Tests for the task state machine, with a fake engine and clock."""

import asyncio
import errno
import random

import pytest

from swarmd import api
from swarmd.api.task_labels import TaskLabel
from swarmd.rules.lifecycle import task_restarts
from tests.fakes.clock import FakeClock
from tests.fakes.executor import FakeController, FakeExecutor, TaskBehaviour
from tests.support.objects import builders
from workers.agent.common.problems import Problems
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import (
    ExecutorError,
    GoneError,
    NotReadyError,
    RejectedError,
    TemporaryError,
)
from workers.agent.networks.router import TrafficRouter
from workers.agent.tasks.probes import Prober
from workers.agent.tasks.start_limit import StartLimit
from workers.agent.tasks.task_manager import TaskContext, TaskManager
from workers.agent.tasks.task_record import MissedEnd
from workers.common.reconcile import reporting_to

State = api.TaskState


class Statuses:
    """A fake that saves statuses immediately, unless `writable` is cleared."""

    def __init__(self) -> None:
        self.recorded: dict[str, list[api.TaskStatus]] = {}
        self.writable = asyncio.Event()
        self.writable.set()
        self.durable = asyncio.Event()
        self._changed = asyncio.Event()

    def record(self, task: api.Task, status: api.TaskStatus) -> None:
        self.recorded.setdefault(task.id, []).append(status)
        self._changed.set()

    async def wait_saved(self) -> None:
        await self.writable.wait()

    async def wait_durable(self) -> None:
        await self.durable.wait()

    async def wait_state(self, task: api.Task, state: int) -> api.TaskStatus:
        while not (recorded := self.recorded.get(task.id)) or recorded[-1].state != state:
            self._changed.clear()
            await self._changed.wait()
        return recorded[-1]

    def states(self, task: api.Task) -> list[int]:
        return [status.state for status in self.recorded.get(task.id, [])]


async def do_nothing(*_) -> None:
    pass


class Host:
    """A fake engine and its task managers. `stop` simulates the exit of the agent."""

    def __init__(self) -> None:
        self.clock = FakeClock()
        self.engine = FakeExecutor(self.clock)
        self.statuses = Statuses()
        self.managers: dict[str, TaskManager] = {}
        self.runs: dict[str, asyncio.Task[None]] = {}
        self.resolve_error: Exception | None = None
        self.starts = StartLimit(8, 5.0, self.clock)

    def resolve(self, task, call) -> FakeController:
        if self.resolve_error is not None:
            raise self.resolve_error
        return self.engine.controller(task, Dependencies(), None)

    def assign(self, task: api.Task, missed_end=None) -> TaskManager:
        context = TaskContext(
            clock=self.clock,
            rng=random.Random(0),
            statuses=self.statuses,
            starts=self.starts,
            router=TrafficRouter(),
            prober=Prober(),
            resolve=self.resolve,
            find_peers=lambda *_, **__: (),
            secret_values=lambda _: (),
            has_lease_lapsed=lambda _: False,
            has_stack_stopped=lambda _: False,
            before_prepare=lambda _: None,
            before_start=do_nothing,
            on_status=lambda _: None,
            before_remove=do_nothing,
        )
        manager = TaskManager(task, context, missed_end)
        self.managers[task.id] = manager
        self.runs[task.id] = asyncio.create_task(manager.run())
        return manager

    def set_desired(self, task: api.Task, desired: int, **fields) -> None:
        newer = api.Task()
        newer.CopyFrom(task)
        newer.desired_state = desired
        self.managers[task.id].update(newer)

    async def stop(self) -> None:
        for run in self.runs.values():
            run.cancel()
        if self.runs:
            await asyncio.wait(self.runs.values())
        self.runs.clear()


@pytest.fixture
async def host():
    host = Host()
    yield host
    failures = [run.exception() for run in host.runs.values() if run.done() and not run.cancelled()]
    assert [None] * len(failures) == failures
    await host.stop()


@pytest.fixture
def task() -> api.Task:
    return builders.task(state=State.ASSIGNED)


async def settle() -> None:
    """Run the event loop until idle, without advancing the clock."""
    for _ in range(50):
        await asyncio.sleep(0)


async def test_task_advances_through_each_state_to_running(host, task) -> None:
    host.assign(task)
    status = await host.statuses.wait_state(task, State.RUNNING)
    assert "started" == status.message
    assert 1000 == status.container.pid
    expected = [State.ACCEPTED, State.PREPARING, State.READY, State.STARTING, State.RUNNING]
    assert expected == host.statuses.states(task)


async def test_container_status_error_does_not_fail_the_task(host, task) -> None:
    host.engine.behaviour = TaskBehaviour(status_fails=KeyError("NetworkSettings"))
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)


async def test_successful_task_completes(host, task) -> None:
    host.engine.behaviour = TaskBehaviour(runs_for=30)
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    await host.clock.wait_sleepers()
    host.clock.advance(seconds=30)
    status = await host.statuses.wait_state(task, State.COMPLETE)
    assert ("finished", "") == (status.message, status.err)


async def test_failed_task_reports_its_exit_code(host, task) -> None:
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    host.engine.processes[task.id].end(3)
    status = await host.statuses.wait_state(task, State.FAILED)
    assert (3, "task: non-zero exit (3)") == (status.container.exit_code, status.err)


@pytest.mark.parametrize("error", [RejectedError("no such user: bob"), OSError("no space left")])
async def test_prepare_error_rejects_the_task(host, task, error) -> None:
    host.engine.behaviour = TaskBehaviour(prepare_fails=error)
    host.assign(task)
    status = await host.statuses.wait_state(task, State.REJECTED)
    assert ("preparing", str(error)) == (status.message, status.err)


async def test_task_without_an_engine_is_rejected(host, task) -> None:
    host.resolve_error = RejectedError("this node has no Docker engine")
    host.assign(task)
    status = await host.statuses.wait_state(task, State.REJECTED)
    assert "this node has no Docker engine" == status.err


async def test_start_error_fails_the_task(host, task) -> None:
    host.engine.behaviour = TaskBehaviour(start_fails=ExecutorError("exec format error"))
    host.assign(task)
    assert "exec format error" == (await host.statuses.wait_state(task, State.FAILED)).err


@pytest.mark.parametrize(
    "error",
    [
        TemporaryError("the engine is restarting"),
        OSError(errno.EMFILE, "Too many open files"),
        RuntimeError("can't start new thread"),
    ],
)
async def test_temporary_error_is_retried(host, task, error) -> None:
    host.engine.behaviour = TaskBehaviour(start_fails=error)
    host.assign(task)
    for _ in range(5):
        await settle()
        assert State.STARTING == host.statuses.states(task)[-1]
        host.clock.advance(seconds=host.clock.next_deadline - host.clock.monotonic())
    assert str(error) == host.statuses.recorded[task.id][-1].err
    host.engine.behaviour = TaskBehaviour()
    host.clock.advance(seconds=30)
    assert "" == (await host.statuses.wait_state(task, State.RUNNING)).err


async def test_cancellation_inside_the_engine_is_retried(host, task) -> None:
    host.engine.behaviour = TaskBehaviour(prepare_fails=asyncio.CancelledError())
    host.assign(task)
    await host.clock.wait_sleepers()
    host.engine.behaviour = TaskBehaviour()
    host.clock.advance(seconds=5)
    await host.statuses.wait_state(task, State.RUNNING)


async def test_task_stays_ready_until_desired_running(host, task) -> None:
    task.desired_state = State.READY
    host.assign(task)
    await host.statuses.wait_state(task, State.READY)
    await settle()
    assert 0 == host.engine.count("start")
    host.set_desired(task, State.RUNNING)
    await host.statuses.wait_state(task, State.RUNNING)


@pytest.mark.parametrize("desired", [State.SHUTDOWN, State.REMOVE])
async def test_running_task_is_shut_down(host, task, desired) -> None:
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    host.set_desired(task, desired)
    assert "shutdown" == (await host.statuses.wait_state(task, State.SHUTDOWN)).message
    assert host.engine.processes[task.id].ended.is_set()


@pytest.mark.parametrize(
    ("behaviour", "call"),
    [
        (TaskBehaviour(prepare_hangs=True), "prepare"),
        (TaskBehaviour(start_hangs=True), "start"),
        (TaskBehaviour(prepare_fails=TemporaryError("not yet")), "prepare"),
    ],
)
async def test_shutdown_interrupts_a_step(host, task, behaviour, call) -> None:
    host.engine.behaviour = behaviour
    host.assign(task)
    await settle()
    assert 1 == host.engine.count(call)
    host.set_desired(task, State.SHUTDOWN)
    await host.statuses.wait_state(task, State.SHUTDOWN)


async def test_missing_task_counts_as_shut_down(host, task) -> None:
    task.status.state = State.RUNNING
    task.desired_state = State.SHUTDOWN
    host.assign(task)
    await host.statuses.wait_state(task, State.SHUTDOWN)


async def test_remove_does_not_restart_a_shutdown(host, task) -> None:
    host.engine.behaviour = TaskBehaviour(ignores_stop=True)
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    host.set_desired(task, State.SHUTDOWN)
    await settle()
    host.set_desired(task, State.REMOVE)
    await settle()
    assert 1 == host.engine.count("shutdown")
    host.engine.processes[task.id].end(137)
    await host.statuses.wait_state(task, State.SHUTDOWN)


async def test_desired_state_never_moves_backwards(host, task) -> None:
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    host.set_desired(task, State.SHUTDOWN)
    host.set_desired(task, State.RUNNING)
    await host.statuses.wait_state(task, State.SHUTDOWN)


async def test_controller_receives_task_updates(host, task) -> None:
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    await settle()
    newer = builders.task(id=task.id, node_id="n2")
    host.managers[task.id].update(newer)
    await settle()
    assert (1, 2) == (host.engine.count("update"), host.engine.count("wait"))
    host.managers[task.id].update(builders.task(id=task.id, node_id="n2", meta=api.Meta()))
    await settle()
    assert 1 == host.engine.count("update")


async def test_exited_task_causes_no_engine_calls(host, task) -> None:
    task.status.state = State.FAILED
    host.assign(task)
    host.set_desired(task, State.REMOVE)
    await settle()
    assert not host.engine.calls
    assert [] == host.statuses.states(task)


async def test_state_is_saved_before_prepare(host, task) -> None:
    host.statuses.writable.clear()
    host.assign(task)
    await settle()
    assert [State.ACCEPTED, State.PREPARING] == host.statuses.states(task)
    assert 0 == host.engine.count("prepare")
    host.statuses.writable.set()
    await host.statuses.wait_state(task, State.RUNNING)


# Agent restarts


@pytest.mark.parametrize("known", [State.STARTING, State.RUNNING])
async def test_running_task_is_adopted_without_a_restart(host, task, known) -> None:
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    await host.stop()
    assert 1 == host.engine.calls["close", task.id]
    assert not host.engine.processes[task.id].ended.is_set()
    task.status.state = known
    host.assign(task)
    await settle()
    assert 1 == host.engine.starts[task.id]
    host.engine.processes[task.id].end(1)
    await host.statuses.wait_state(task, State.FAILED)


async def test_exit_during_an_agent_restart_is_reported(host, task) -> None:
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    await host.stop()
    host.engine.processes[task.id].end(0)
    task.status.state = State.RUNNING
    host.assign(task)
    await host.statuses.wait_state(task, State.COMPLETE)


async def test_task_lost_by_the_engine_fails(host, task) -> None:
    task.status.state = State.RUNNING
    host.assign(task)
    assert "is not here" in (await host.statuses.wait_state(task, State.FAILED)).err


async def test_interrupted_prepare_is_repeated(host, task) -> None:
    task.status.state = State.PREPARING
    host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)


# Removal


async def test_unassigned_task_is_shut_down_and_removed(host, task) -> None:
    manager = host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    before = host.statuses.states(task)
    manager.unassign()
    await host.runs[task.id]
    assert {} == host.engine.processes
    assert (1, 1, 1) == tuple(host.engine.count(call) for call in ("shutdown", "remove", "close"))
    assert before == host.statuses.states(task), "an unassigned task must not be reported"


async def test_removal_is_retried(host, task) -> None:
    manager = host.assign(task)
    await host.statuses.wait_state(task, State.RUNNING)
    host.engine.behaviour = TaskBehaviour(remove_fails=OSError("busy"))
    manager.unassign()
    await host.clock.wait_sleepers()
    host.engine.behaviour = TaskBehaviour()
    host.clock.advance(seconds=5)
    await host.runs[task.id]
    assert 1 == host.engine.count("shutdown")


async def test_task_without_an_engine_is_removed_immediately(host, task) -> None:
    host.resolve_error = RejectedError("this node has no Docker engine")
    manager = host.assign(task)
    await host.statuses.wait_state(task, State.REJECTED)
    manager.unassign()
    await host.runs[task.id]


async def test_missing_task_is_removed_immediately(host, task) -> None:
    host.engine.behaviour = TaskBehaviour(remove_fails=GoneError("no such task"))
    manager = host.assign(task)
    manager.unassign()
    await host.runs[task.id]


# Concurrency


async def test_concurrent_starts_are_limited(host) -> None:
    tasks = [builders.task(state=State.ASSIGNED, service_id=f"s{n % 4}") for n in range(100)]
    for task in tasks:
        host.assign(task)
    for task in tasks:
        await host.statuses.wait_state(task, State.RUNNING)
    assert 8 == host.engine.max_starting


async def test_hung_service_leaves_start_slots_to_others(host, task) -> None:
    hung = [builders.task(state=State.ASSIGNED, service_id="hung") for _ in range(50)]
    host.engine.overrides = {other.id: TaskBehaviour(prepare_hangs=True) for other in hung}
    for other in (*hung, task):
        host.assign(other)
    await host.statuses.wait_state(task, State.RUNNING)
    assert 7 == host.engine.count("prepare")


async def test_start_does_not_wait_for_the_preparation_of_other_replicas(host) -> None:
    first, *others = (builders.task(state=State.ASSIGNED, service_id="web") for _ in range(20))
    host.engine.overrides = {other.id: TaskBehaviour(prepare_hangs=True) for other in others}
    for task in (first, *others):
        host.assign(task)
    await settle()
    assert State.RUNNING == host.statuses.states(first)[-1]


async def test_slow_starts_do_not_block_others(host) -> None:
    slow = [builders.task(state=State.ASSIGNED) for _ in range(20)]
    host.engine.overrides = {task.id: TaskBehaviour(start_hangs=True) for task in slow}
    for task in slow:
        host.assign(task)
    quick = builders.task(state=State.ASSIGNED)
    host.assign(quick)
    running = asyncio.create_task(host.statuses.wait_state(quick, State.RUNNING))
    while not running.done():
        await settle()
        host.clock.advance(seconds=1)
    assert host.clock.monotonic() < 30


@pytest.mark.parametrize(("error", "count"), [(TemporaryError, 1), (NotReadyError, 0)])
async def test_step_that_keeps_failing_is_a_node_problem(host, task, error, count):
    problems, host.resolve_error = Problems(), error("cannot reach https://user:secret@registry")
    with reporting_to(problems.set):
        host.assign(task)
    for _ in range(4):
        await settle()
        host.clock.advance(seconds=30)
    assert ["tasks"] * count == [kind for kind, text in problems.details if "registry" in text]
    assert "secret" not in str(problems.details)
    host.resolve_error = None
    await host.statuses.wait_state(task, State.RUNNING)
    assert [] == problems.details


async def test_task_that_runs_once_starts_only_after_that_is_on_disk(host, task) -> None:
    TaskLabel.RUNS_ONCE.write(task, True)
    manager = host.assign(task)
    await settle()
    assert State.STARTING == manager.status.state
    host.statuses.durable.set()
    await host.statuses.wait_state(task, State.RUNNING)


async def test_task_that_runs_once_is_not_started_again_after_a_boot(host) -> None:
    task = builders.task(state=State.STARTING)
    TaskLabel.RUNS_ONCE.write(task, True)
    host.statuses.durable.set()
    await host.engine.controller(task, Dependencies(), None).prepare()
    manager = host.assign(task, MissedEnd(0.0, is_boot=True))
    await settle()
    assert task_restarts.is_cut_short(manager.snapshot())
    assert State.FAILED == manager.status.state
