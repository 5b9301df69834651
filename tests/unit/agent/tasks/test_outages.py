"""The agent's record of unclean ends, in virtual time."""

import asyncio

import pytest

from swarmd import api
from swarmd.api import tasks, times
from swarmd.common.concurrency import background
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs, mark_shutdown
from tests.support.host.virtual_time import virtual_time
from tests.support.objects import builders
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.outages import Outages
from workers.simulation.clock import SimulatedClock


class File:
    data, writes = b"", 0

    def load(self):
        return self.data

    async def save(self, data):
        self.data, self.writes = data, self.writes + 1


class Host:
    def __init__(self, directory):
        self.file, self.clock, self.dirs = File(), SimulatedClock(), TaskDirs(StateDir(directory))
        self.dirs.disk.tasks.mkdir(parents=True)
        self.boot, self.dead = Boot("1"), set()

    def running(self, name="web"):
        task = builders.task(service_id=name)
        task.status.state, task.status.container.pid = api.TaskState.RUNNING, 7
        task.status.timestamp.CopyFrom(times.timestamp(self.clock.now()))
        task.status.CopyFrom(self.boot.stamp(task.status))
        return task

    def agent(self, *saved):
        has_exited = self.dead.__contains__
        return Outages(
            self.file,
            saved,
            boot=self.boot,
            dirs=self.dirs,
            has_exited=has_exited,
            clock=self.clock,
        )

    async def run(self, agent, seconds, *, cuts_power=False):
        async with background(agent.run()):
            await asyncio.sleep(seconds)
            data = self.file.data
        if cuts_power:
            self.file.data, self.boot = data, Boot(f"{self.boot.id}+")


def reported(agent):
    agent.describe(description := api.NodeDescription())
    return list(description.outages)


@virtual_time
async def test_power_cut_is_recorded_once_with_the_last_time_alive(tmp_path):
    host = Host(tmp_path)
    began, saved = host.clock.now(), [host.running(), host.running(), host.running("db")]
    await host.run(host.agent(), 630, cuts_power=True)
    assert host.file.writes == 12, "once a minute, at the start and at the end"
    await asyncio.sleep(90)
    for _ in range(2):
        (outage,) = reported(agent := host.agent(*saved))
        assert (outage.source, list(outage.service_ids)) == ("host", ["web", "db"])
        assert outage.alive_at == pytest.approx(began + 600)
        await host.run(agent, 1)


@pytest.mark.parametrize(("cuts_power", "count"), [(True, 1), (False, 0)])
@virtual_time
async def test_boot_of_an_idle_host_is_an_outage_unless_swarmd_had_stopped(
    tmp_path, cuts_power, count
):
    host = Host(tmp_path)
    await host.run(host.agent(), 1, cuts_power=cuts_power)
    host.boot = Boot("2")
    assert len(reported(host.agent())) == count


@pytest.mark.parametrize("content", [b"", b"[]", b'{"outages": [{}]}'])
@virtual_time
async def test_tasks_reveal_a_power_cut_without_the_file(tmp_path, content):
    host = Host(tmp_path)
    task, host.boot, host.file.data = host.running(), Boot("2"), content
    (outage,) = reported(host.agent(task))
    assert outage.alive_at == times.seconds(task.status.timestamp)


@virtual_time
async def test_tasks_that_were_stopped_on_request_are_no_outage(tmp_path):
    host = Host(tmp_path)
    task, host.boot = host.running(), Boot("2")
    mark_shutdown(host.dirs.disk.tasks / task.id)
    agent = host.agent(task)
    assert (reported(agent), agent.missed_ends[task.id].is_planned) == ([], True)


@virtual_time
async def test_tasks_of_a_lost_engine_share_an_outage(tmp_path):
    host = Host(tmp_path)
    agent = host.agent()
    for name, engine in (("web", "supervisord"), ("db", "supervisord"), ("cache", "Docker Engine")):
        task = host.running(name)
        task.status.state = api.TaskState.FAILED
        task.status.err = tasks.engine_lost_message(task.id, engine)
        agent.observe_exit(task)
        assert reported(agent) == [], "more may follow"
        await asyncio.sleep(1)
    await asyncio.sleep(5)
    assert [(outage.source, list(outage.service_ids)) for outage in reported(agent)] == [
        ("supervisord", ["web", "db"]),
        ("Docker Engine", ["cache"]),
    ]


@virtual_time
async def test_only_the_last_five_outages_are_kept(tmp_path):
    host, starts = Host(tmp_path), []
    for _ in range(7):
        starts.append(host.clock.now())
        await host.run(host.agent(), 10, cuts_power=True)
    assert [outage.alive_at for outage in reported(host.agent())] == pytest.approx(
        starts[2:], abs=1
    )
