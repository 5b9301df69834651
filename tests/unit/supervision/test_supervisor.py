"""Supervision of one subprocess, with a fake clock and fake children."""

import asyncio
import random

import pytest

from swarmd.ipc.messages import (
    Alive,
    Configure,
    Failed,
    LogLevel,
    Managers,
    Ready,
    Status,
)
from swarmd.supervision.phases import Phase
from swarmd.supervision.supervisor import (
    Observers,
    Supervisor,
    WorkerFatalError,
    WorkerRefusedError,
)
from swarmd.supervision.worker_restarts import Limits
from tests.fakes.child import FakeSpawn
from tests.fakes.clock import FakeClock

GRACE = 10.0
LIMITS = Limits(start_seconds=30, alive_seconds=5, failed_starts=3, short_lives=4)
CONFIG = (Configure("{}"), LogLevel("info"))


class Harness:
    """Runs a supervisor and records its phases and messages."""

    def __init__(self, **spawn):
        self.clock = FakeClock()
        self.spawn = FakeSpawn(**spawn)
        self.phases: list[Phase] = []
        self.messages = []
        self._phase_changed = asyncio.Event()
        self.node_was_ready = True
        self.may_give_up = True
        self.supervisor = Supervisor(
            "agent",
            self.spawn,
            Observers(
                on_change=self._on_change,
                on_message=lambda name, message: self.messages.append(message),
            ),
            limits=LIMITS,
            grace_seconds=GRACE,
            clock=self.clock,
            rng=random.Random(7),
            may_wait=lambda: self.node_was_ready,
            may_give_up=lambda: self.may_give_up,
        )
        self.task = asyncio.create_task(self.supervisor.run())

    def _on_change(self, state):
        if [state.phase] != self.phases[-1:]:
            self.phases.append(state.phase)
            self._phase_changed.set()

    @property
    def state(self):
        return self.supervisor.state

    async def wait_phase(self, phase):
        while self.state.phase is not phase:
            self._phase_changed.clear()
            await self._phase_changed.wait()

    async def child(self, number=1, *, ready=True):
        child = await self.spawn.wait_child(number)
        if ready:
            child.emit(Ready())
            await self._settle()
        return child

    async def advance(self, seconds):
        """Advance the clock, stopping at each sleeper's deadline."""
        await self._settle()
        end = self.clock.monotonic() + seconds
        while (remaining := end - self.clock.monotonic()) > 1e-9:
            await self.clock.wait_sleepers()
            self.clock.advance(
                seconds=min(remaining, max(0, self.clock.next_deadline - self.clock.monotonic()))
            )
            await self._settle()

    async def _settle(self):
        """Let the supervisor react to what has happened, before any more time passes."""
        for _ in range(10):
            await asyncio.sleep(0)

    async def skip_backoff(self):
        await self.wait_phase(Phase.BACKOFF)
        await self.clock.wait_sleepers()
        self.clock.advance(seconds=LIMITS.longest_backoff_seconds)


@pytest.fixture
async def harness():
    harness = Harness()
    yield harness
    harness.task.cancel()
    await asyncio.wait([harness.task])


async def test_child_is_running_after_ready(harness):
    child = await harness.child(ready=False)
    assert Phase.STARTING is harness.state.phase
    child.emit(Ready())
    assert Phase.RUNNING is harness.state.phase
    assert child.pid == harness.state.pid


async def test_ready_can_be_repeated(harness):
    child = await harness.child()
    child.emit(Ready())
    assert Phase.RUNNING is harness.state.phase


async def test_killed_child_restarts_immediately(harness):
    first = await harness.child()
    first.exit(-9)
    second = await harness.child(2)
    assert second.pid == harness.state.pid
    assert ("killed by SIGKILL", 1) == (harness.state.last_exit, harness.state.restarts)
    assert 0 == harness.clock.monotonic()


async def test_repeated_exits_back_off(harness):
    for number in (1, 2):
        (await harness.child(number)).exit(1)
    await harness.wait_phase(Phase.BACKOFF)
    await harness.clock.wait_sleepers()
    assert 2 == len(harness.spawn.children)
    harness.clock.advance(seconds=LIMITS.first_backoff_seconds)
    await harness.child(3)
    assert Phase.RUNNING is harness.state.phase


async def test_permanent_error_is_not_retried(harness):
    child = await harness.child(ready=False)
    child.emit(Failed("bad flag", cannot_boot=True))
    child.exit(78)
    with pytest.raises(WorkerRefusedError, match="agent cannot boot: bad flag"):
        await harness.task
    assert (Phase.EXITED, "bad flag") == (harness.state.phase, harness.state.reason)


async def test_full_disk_is_retried_if_the_node_was_ready(harness):
    for number in range(1, LIMITS.failed_starts + 5):
        child = await harness.child(number, ready=False)
        child.emit(Failed("the disk is full", cannot_boot=True, transient=True))
        child.exit(78)
        await harness.skip_backoff()
    await harness.child(LIMITS.failed_starts + 5)
    assert Phase.RUNNING is harness.state.phase


async def test_full_disk_is_fatal_during_startup(harness):
    harness.node_was_ready = False
    (await harness.child()).exit(1)  # the child was ready, but the node was not
    child = await harness.child(2, ready=False)
    child.emit(Failed("the disk is full", cannot_boot=True, transient=True))
    child.exit(78)
    with pytest.raises(WorkerRefusedError, match="the disk is full"):
        await harness.task


async def test_exit_status_78_is_a_permanent_error(harness):
    (await harness.child(ready=False)).exit(78)
    with pytest.raises(WorkerRefusedError, match="exit status 78"):
        await harness.task


async def test_consecutive_failed_starts_are_fatal(harness):
    for number in range(1, LIMITS.failed_starts + 1):
        child = await harness.child(number, ready=False)
        child.emit(Failed("I/O error"))
        child.exit(1)
        if number < LIMITS.failed_starts:
            await harness.skip_backoff()
    with pytest.raises(WorkerFatalError, match=r"agent cannot be kept running.*I/O error"):
        await harness.task
    assert Phase.FATAL is harness.state.phase


@pytest.mark.parametrize("ready", [False, True])
async def test_crashes_are_retried_while_the_node_has_tasks(harness, ready):
    harness.may_give_up = False
    for number in range(1, 10):
        (await harness.child(number, ready=ready)).exit(1)
        if number > 1 or not ready:
            await harness.skip_backoff()
    await harness.child(10)
    assert Phase.RUNNING is harness.state.phase


async def test_spawn_error_is_a_failed_start():
    harness = Harness()
    harness.spawn.error = OSError("no more processes")
    await harness.wait_phase(Phase.BACKOFF)
    assert "no more processes" == harness.state.reason
    harness.spawn.error = None
    await harness.skip_backoff()
    await harness.child(1)
    assert (Phase.RUNNING, "") == (harness.state.phase, harness.state.reason)
    harness.supervisor.stop()
    await harness.task


async def test_child_without_heartbeats_is_replaced(harness):
    child = await harness.child()
    await harness.advance(LIMITS.alive_seconds)
    await harness.child(2)
    assert ["KILL"] == child.signals


async def test_heartbeat_resets_the_watchdog(harness):
    child = await harness.child()
    for _ in range(10):
        await harness.advance(LIMITS.alive_seconds * 0.9)
        child.emit(Alive())
    assert [] == child.signals


async def test_first_heartbeat_has_a_longer_timeout(harness):
    child = await harness.child(ready=False)
    await harness.advance(LIMITS.start_seconds - 0.5)
    assert [] == child.signals
    await harness.advance(0.5)
    await harness.wait_phase(Phase.BACKOFF)
    assert ["KILL"] == child.signals
    assert "sent no heartbeat for 30 s" == harness.state.reason


async def test_stalled_parent_does_not_kill_the_child(harness):
    child = await harness.child()
    await harness.clock.wait_sleepers()
    harness.clock.advance(seconds=3600)
    await harness.clock.wait_sleepers()
    assert [] == child.signals
    await harness.advance(LIMITS.alive_seconds)
    await harness.child(2)
    assert ["KILL"] == child.signals


async def test_host_pause_that_ends_near_the_deadline_does_not_kill_the_child(harness):
    child = await harness.child()
    await harness.clock.wait_sleepers()
    harness.clock.advance(seconds=LIMITS.alive_seconds + 0.5)
    await harness.advance(1)
    assert [] == child.signals


async def test_stop_sends_sigterm(harness):
    child = await harness.child()
    harness.supervisor.stop()
    assert Phase.STOPPING is harness.state.phase
    await harness.task
    assert ["TERM"] == child.signals
    assert (Phase.STOPPED, None) == (harness.state.phase, harness.state.pid)


async def test_child_is_killed_after_the_grace_period():
    harness = Harness(ignores_stop=True)
    child = await harness.child()
    harness.supervisor.stop()
    await harness.clock.wait_sleepers(2)
    for _ in range(4):
        child.emit(Alive())
        await harness.advance(GRACE / 4)
    await harness.task
    assert ["TERM", "KILL"] == child.signals


async def test_ready_may_race_with_stop(harness):
    child = await harness.child(ready=False)
    harness.supervisor.stop()
    child.emit(Ready())
    await harness.task
    assert [Phase.STARTING, Phase.STOPPING, Phase.STOPPED] == harness.phases


async def test_permanent_error_may_race_with_stop(harness):
    child = await harness.child(ready=False)
    harness.supervisor.stop()
    child.emit(Failed("bad flag", cannot_boot=True))
    await harness.task
    assert Phase.STOPPED is harness.state.phase


async def test_stop_interrupts_the_backoff(harness):
    (await harness.child(ready=False)).exit(1)
    await harness.wait_phase(Phase.BACKOFF)
    harness.supervisor.stop()
    await harness.task
    assert (Phase.STOPPED, 1) == (harness.state.phase, len(harness.spawn.children))


async def test_stop_before_start_spawns_nothing():
    harness = Harness()
    harness.supervisor.stop()
    await harness.task
    assert [] == harness.spawn.children


async def test_kill_skips_the_grace_period():
    harness = Harness(ignores_stop=True)
    child = await harness.child()
    harness.supervisor.kill()
    await harness.task
    assert "KILL" in child.signals
    assert Phase.STOPPED is harness.state.phase


async def test_cancellation_kills_the_child():
    harness = Harness(ignores_stop=True)
    child = await harness.child()
    harness.task.cancel()
    await asyncio.wait([harness.task])
    assert ["KILL"] == child.signals


async def test_only_changed_configuration_is_sent(harness):
    child = await harness.child()
    harness.supervisor.configure(CONFIG)
    harness.supervisor.configure((*CONFIG, Managers(("a:1",))))
    harness.supervisor.configure((CONFIG[0], LogLevel("debug"), Managers(("a:1",))))
    assert [*CONFIG, Managers(("a:1",)), LogLevel("debug")] == child.sent


async def test_restarted_child_receives_the_full_configuration(harness):
    harness.supervisor.configure(CONFIG)
    (await harness.child()).exit(1)
    assert [*CONFIG] == (await harness.child(2)).sent


async def test_unconfigured_child_receives_no_messages(harness):
    child = await harness.child(ready=False)
    harness.supervisor.send(LogLevel("debug"))
    assert [] == child.sent
    harness.supervisor.configure(CONFIG)
    harness.supervisor.send(LogLevel("debug"))
    assert [*CONFIG, LogLevel("debug")] == child.sent


async def test_status_values_are_reset_on_restart(harness):
    child = await harness.child()
    child.emit(Status({"a": "1", "b": "2"}))
    child.emit(Status({"b": "3"}))
    assert {"a": "1", "b": "3"} == harness.state.facts
    child.exit(1)
    await harness.child(2)
    assert {} == harness.state.facts


async def test_messages_reach_the_observer(harness):
    child = await harness.child()
    child.emit(Alive())
    assert [Ready(), Alive()] == harness.messages


async def test_silent_exit_is_diagnosed(harness):
    for number in range(1, LIMITS.failed_starts + 1):
        child = await harness.child(number, ready=False)
        child.silence_reason = "SyntaxError: invalid syntax (manager.py, line 5)"
        child.exit(1)
        if number < LIMITS.failed_starts:
            await harness.skip_backoff()
    with pytest.raises(WorkerFatalError, match=r"exit status 1: SyntaxError.*manager.py, line 5"):
        await harness.task


async def test_child_version_is_recorded(harness):
    (await harness.child()).emit(Alive("0.9"))
    assert "0.9" == harness.state.version
