"""An agent acquires, renews and releases leases, with the real lease files and a fake clock."""

import asyncio
from types import SimpleNamespace

import grpc
import pytest
from grpc import aio

from swarmd.api.protos.node_loss_pb2 import RenewLeasesResponse
from swarmd.state.state_dir import StateDir
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.unit.agent.leases.leased_tasks import State, leased_task
from workers.agent.executors.errors import (
    ExecutorError,
    NotReadyError,
    RejectedError,
    TemporaryError,
)
from workers.agent.leases import lease_file
from workers.agent.leases.guard_client import GuardClient
from workers.agent.leases.holder import LeaseHolder


class Node:
    """A lease holder and the leader that it calls. The guard process is only counted."""

    def __init__(self, path):
        self.lapsed = set()
        self.clock = FakeClock()
        self.requests, self.granted, self.guard_checks = [], [], []
        self.refusal, self.status, self.latency, self.guard_error = "", None, 0, None
        self.engine_url = "unix:///none"
        self.directory = StateDir(path).leases
        self.directory.parent.mkdir(parents=True)
        self.guard = GuardClient(StateDir(path), lambda _: self.engine_url)
        self.guard.ensure_running = self.ensure_running
        self.loops = []

    async def start_agent(self, *adopted):
        await self.stop_agent()
        self.holder = LeaseHolder(self.guard, self.granted.append, self.clock)
        for task in adopted:
            self.holder.adopt(task)
        channel = SimpleNamespace(unary_unary=lambda *_, **__: self.renew_leases)
        channel.unary_stream = channel.unary_unary
        loops = (
            self.holder.renew(channel, "session"),
            self.holder.keep_guard_running(self.lapsed.add),
        )
        self.loops = list(map(asyncio.create_task, loops))
        await self.advance(0)

    async def stop_agent(self):
        for loop in self.loops:
            assert not loop.done(), loop.exception()
            loop.cancel()
        await asyncio.gather(*self.loops, return_exceptions=True)

    async def ensure_running(self):
        self.guard_checks.append(self.clock.monotonic())
        if self.guard_error:
            raise self.guard_error

    async def renew_leases(self, request, **options):
        self.requests.append((self.clock.monotonic(), request))
        await self.clock.sleep(self.latency)
        if self.status:
            raise aio.AioRpcError(self.status, aio.Metadata(), aio.Metadata(), "failed")
        if self.refusal:
            return RenewLeasesResponse(refusals=dict.fromkeys(request.task_ids, self.refusal))
        return RenewLeasesResponse(granted_task_ids=request.task_ids)

    async def advance(self, seconds):
        end = self.clock.monotonic() + seconds
        while True:
            for _ in range(20):
                await asyncio.sleep(0)
            assert not asyncio.get_running_loop()._ready, "the holder is in a busy loop"
            if (now := self.clock.monotonic()) >= end:
                return
            self.clock.advance(seconds=min(self.clock.next_deadline or end, end) - now)

    async def acquire(self, task, seconds=0):
        """Acquire a lease, which must succeed or fail within `seconds`."""
        acquired = asyncio.create_task(self.holder.acquire(task))
        await self.advance(seconds)
        acquired.result()
        return task

    def request_times(self):
        return [at for at, _ in self.requests]

    def has_lapsed(self, task):
        return self.holder.has_lapsed(task.id)


@pytest.fixture
async def node(tmp_path, monkeypatch):
    node = Node(tmp_path)
    monkeypatch.setattr(lease_file, "now", node.clock.monotonic)
    await node.start_agent()
    yield node
    await node.stop_agent()


async def test_ordinary_task_needs_no_lease(node):
    await node.start_agent(task := builders.task(state=State.RUNNING))
    await node.acquire(task)
    node.holder.release(task.id)
    await node.advance(60)
    assert ([], [], False) == (node.requests, node.guard_checks, node.has_lapsed(task))


async def test_lease_counts_from_the_request_and_not_from_the_response(node):
    await node.advance(100)
    node.latency = 1
    task = await node.acquire(leased_task(), 1)
    assert (130, [task.id]) == (node.guard.deadline(task.id), node.granted)


@pytest.mark.parametrize(("seconds", "interval"), [(30, 3), (600, 5)])
async def test_lease_is_renewed_ten_times_but_at_least_every_five_seconds(node, seconds, interval):
    task = await node.acquire(leased_task(seconds))
    await node.advance(2 * interval)
    assert [0, interval, 2 * interval] == node.request_times()
    assert (2 * interval + seconds, [task.id]) == (node.guard.deadline(task.id), node.granted)


async def test_refused_task_waits_and_starts_once_the_lease_is_granted(node):
    node.refusal = "waiting for the old task"
    with pytest.raises(NotReadyError, match="waiting for the old task"):
        await node.acquire(task := leased_task())
    await node.advance(1)
    assert ([0, 0.5, 1], [], False) == (
        node.request_times(),
        node.guard_checks,
        node.has_lapsed(task),
    )
    node.refusal = ""
    await node.advance(0.5)
    assert [task.id] == node.granted
    await node.acquire(task)


async def test_task_does_not_start_without_a_manager(node):
    node.status = grpc.StatusCode.UNAVAILABLE
    with pytest.raises(NotReadyError, match="waiting for a manager"):
        await node.acquire(leased_task(), 2)


async def test_dockers_manager_is_named_as_the_obstacle(node):
    node.status = grpc.StatusCode.UNIMPLEMENTED
    with pytest.raises(NotReadyError, match="not Docker"):
        await node.acquire(leased_task())


async def test_failed_renewal_is_retried_quickly(node):
    task = await node.acquire(leased_task())
    node.status = grpc.StatusCode.UNAVAILABLE
    await node.advance(4)
    assert ([0, 3, 3.5, 4], 30) == (node.request_times(), node.guard.deadline(task.id))


@pytest.mark.parametrize(("grace", "lapses_at"), [(4, 26), (60, 20)])
async def test_lease_lapses_one_grace_period_early_but_at_most_a_third(node, grace, lapses_at):
    task = await node.acquire(leased_task(grace=grace))
    node.refusal = "no"
    await node.advance(lapses_at - 0.5)
    assert not node.has_lapsed(task)
    await node.advance(0.5)
    assert node.has_lapsed(task)


async def test_lapsed_lease_is_never_renewed(node):
    task = await node.acquire(leased_task())
    node.latency = 18  # the response arrives after the stop signal
    await node.advance(25)
    assert 30 == node.guard.deadline(task.id)
    assert [] == node.requests[-1][1].task_ids


async def test_lapsed_lease_is_reported(node):
    task = await node.acquire(leased_task())
    node.refusal = "no"
    await node.advance(19)
    assert not node.lapsed
    await node.advance(2)
    assert {task.id} == node.lapsed


@pytest.mark.parametrize(("elapsed", "wait"), [(25, 7), (40, 2)])
async def test_task_with_a_lapsed_lease_fails_only_after_the_guard_killed_it(node, elapsed, wait):
    task = await node.acquire(leased_task())
    node.refusal = "no"
    await node.advance(elapsed)
    acquired = asyncio.create_task(node.holder.acquire(task))
    await node.advance(wait - 0.5)
    assert not acquired.done()
    await node.advance(0.5)
    with pytest.raises(ExecutorError, match="lease has expired"):
        acquired.result()


async def test_release_is_sent_until_the_leader_has_received_it(node):
    task = await node.acquire(leased_task())
    node.status = grpc.StatusCode.UNAVAILABLE
    node.holder.release(task.id)
    await node.advance(0)
    node.status = None
    await node.advance(20)
    assert [[], [task.id], [task.id]] == [request.released_task_ids for _, request in node.requests]
    assert node.guard.deadline(task.id) is None


@pytest.mark.parametrize("refusal", ["", "no"])
async def test_response_for_a_released_lease_is_ignored(node, refusal):
    task = await node.acquire(leased_task())
    node.latency, node.refusal = 1, refusal
    await node.advance(3.5)
    node.holder.release(task.id)
    await node.advance(5)
    assert node.guard.deadline(task.id) is None


async def test_new_agent_continues_to_renew_and_guard_a_lease(node):
    task = await node.acquire(leased_task(state=State.RUNNING))
    await node.advance(1)
    node.guard_checks.clear()
    await node.start_agent(task)
    assert (31, [1], [task.id]) == (node.guard.deadline(task.id), node.guard_checks, node.granted)


async def test_running_task_without_a_lease_file_is_stopped_at_once(node):
    await node.start_agent(task := leased_task(state=State.RUNNING))
    assert (0, [0], True) == (
        node.guard.deadline(task.id),
        node.guard_checks,
        node.has_lapsed(task),
    )


async def test_new_agent_releases_the_lease_of_an_exited_task(node):
    await node.start_agent(task := leased_task(state=State.FAILED))
    assert [[task.id]] == [request.released_task_ids for _, request in node.requests]


async def test_new_agent_requests_no_lease_for_a_task_that_has_not_started(node):
    await node.start_agent(leased_task())
    assert ([], []) == (node.requests, node.guard_checks)


async def test_guard_is_checked_every_second_while_a_lease_is_held(node):
    task = await node.acquire(leased_task())
    node.guard_checks.clear()
    node.guard_error = OSError("no memory")
    await node.advance(2.5)
    node.holder.release(task.id)
    await node.advance(10)
    assert [1, 2] == node.guard_checks


async def test_task_does_not_start_without_a_guard(node):
    node.guard_error = OSError("no memory")
    with pytest.raises(TemporaryError, match="no memory"):
        await node.acquire(leased_task())


async def test_task_does_not_start_if_its_lease_cannot_be_saved(node):
    node.directory.touch()
    with pytest.raises(NotReadyError, match="cannot save the task's lease"):
        await node.acquire(leased_task())


async def test_lease_is_not_extended_after_its_file_was_deleted(node):
    task = await node.acquire(leased_task())
    lease_file.path_of(node.directory, task.id).unlink()
    await node.advance(20)
    assert node.has_lapsed(task)


async def test_task_is_rejected_if_the_guard_cannot_reach_its_engine(node):
    node.engine_url = "tcp://127.0.0.1:2375"
    with pytest.raises(RejectedError, match="Docker Engine on this host"):
        await node.acquire(leased_task())
    node.holder = LeaseHolder(None, node.granted.append, node.clock)
    with pytest.raises(RejectedError, match="cannot run at-most-one"):
        await node.acquire(leased_task())
