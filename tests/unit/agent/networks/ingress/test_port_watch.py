"""A port that loses its listener, in virtual time."""

import asyncio
import contextlib
from functools import partial

import pytest

from swarmd import api
from swarmd.common.concurrency import Watched, background
from swarmd.rules.replicas import _observations
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from tests.support.host.virtual_time import virtual_time
from workers.agent.networks.ingress.listeners import Listener
from workers.agent.networks.ingress.loopback import port_name
from workers.agent.networks.ingress.port_watch import PortWatch
from workers.agent.networks.view import RoutingView
from workers.simulation.clock import SimulatedClock

CLOSED = "not listening on port 80, although its process is running"


class Host:
    """One task, which publishes ports 80 and 81."""

    def __init__(self, directory):
        self.dirs = TaskDirs(StateDir(directory))
        self.dirs.volatile.tasks.mkdir(parents=True)
        self.started_at = int(SimulatedClock().now())
        self.own, self.others, self.scans = {80, 81}, set(), 0
        self.task = api.Task(id="t", endpoint={"ports": [{"target_port": 80}, {"target_port": 81}]})

    address = "0.0.0.0"

    async def task_listeners(self, task):
        self.scans += 1
        scope = {"is_loopback": self.address == "127.0.0.1"}
        return [Listener("tcp", self.address, port, str(port), **scope) for port in self.own]

    def listening_ports(self, pid):
        return frozenset(self.own | self.others)

    def is_held(self, listener):
        return listener.port in self.own

    @contextlib.asynccontextmanager
    async def agent(self):
        self.task.status.timestamp.FromSeconds(self.started_at)
        watch = PortWatch(Watched(RoutingView()), self, self.dirs, SimulatedClock())
        reports = watch.watch(
            self.task,
            partial(setattr, self.task.status, "err"),
            partial(_observations.merge, self.task.status),
        )
        async with background(watch.run()), background(reports):
            await asyncio.sleep(1)
            yield

    async def error_after(self, seconds):
        await asyncio.sleep(seconds)
        return self.task.status.err


@virtual_time
async def test_closed_port_is_reported_after_30_seconds_until_it_opens(tmp_path):
    host = Host(tmp_path)
    async with host.agent():
        assert ("", 1) == (await host.error_after(3600), host.scans)
        host.own.remove(80)
        assert "" == await host.error_after(29)
        assert CLOSED == await host.error_after(17)
        host.own.add(80)
        assert "" == await host.error_after(6)


@virtual_time
async def test_short_gaps_do_not_add_up(tmp_path):
    host = Host(tmp_path)
    async with host.agent():
        for _ in range(5):
            host.own = set()
            assert "" == await host.error_after(29)
            host.own = {80}
            host.others = {81}
            assert "" == await host.error_after(6)


@virtual_time
async def test_port_that_never_opened_is_ignored_and_delays_no_other(tmp_path):
    host = Host(tmp_path)
    host.own = {80}
    async with host.agent():
        assert "" == await host.error_after(3600)
        host.own = set()
        assert CLOSED == await host.error_after(46)


@virtual_time
async def test_next_agent_knows_the_ports_of_the_same_run(tmp_path):
    host = Host(tmp_path)
    async with host.agent():
        host.own = {81}
    async with host.agent():
        assert CLOSED == await host.error_after(36)
    async with host.agent():
        assert CLOSED == await host.error_after(0)
    host.task.status.CopyFrom(api.TaskStatus(container={"pid": 2}))
    async with host.agent():
        assert "" == await host.error_after(100)


@virtual_time
async def test_replacement_gets_longer_to_listen_than_earlier_tasks_took(tmp_path):
    host = Host(tmp_path)
    host.own, host.task.past.listen_seconds = set(), 20
    async with host.agent():
        assert "not listening on port 80 yet" == await host.error_after(2)
        assert "not listening on port 80 yet" == await host.error_after(115)
        assert CLOSED == await host.error_after(10)
        host.own = {81}
        assert "" == await host.error_after(6)
        assert 128 < host.task.status.listen_seconds < 135


@virtual_time
async def test_port_that_opens_on_demand_is_not_expected_of_the_next_task(tmp_path):
    host = Host(tmp_path)
    host.own = set()
    async with host.agent():
        assert "" == await host.error_after(3600)
        host.own = {80}
        assert ("", 0) == (await host.error_after(60), host.task.status.listen_seconds)


@pytest.mark.parametrize("method", ["watch", "wait_served"])
@pytest.mark.parametrize(
    ("was_served", "seconds", "fails"), [(True, 60, True), (True, 5, False), (False, 60, False)]
)
@virtual_time
async def test_lasting_loopback_listener_fails_if_its_port_was_served(
    tmp_path, method, was_served, seconds, fails
):
    host = Host(tmp_path)
    host.address = "127.0.0.1"
    host.task.past.served_ports[:] = [port_name(host.task.endpoint.ports[0])] if was_served else []
    watch = PortWatch(Watched(RoutingView()), host, host.dirs, SimulatedClock())
    callbacks = (lambda _: None,) * 2 if method == "watch" else ()
    result = asyncio.create_task(getattr(watch, method)(host.task, *callbacks))
    await asyncio.sleep(seconds)
    host.address = "0.0.0.0"
    await asyncio.sleep(60)
    assert fails == (result.done() and "as its predecessor did" in result.result())
    result.cancel()
