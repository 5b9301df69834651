"""The simulation's supervisord responds like the real one."""

import asyncio
import os
import signal
from random import Random
from unittest import mock

import pytest

from swarmd import api
from swarmd.common.clock import SystemClock
from tests.support.servers.host_engine import host_engine, state_directory
from workers.agent.executors.errors import GoneError
from workers.agent.executors.supervisor.link import Notifications
from workers.agent.executors.supervisor.messages import ProgramSettings
from workers.simulation.engine import Behaviour, Engine, Workload
from workers.simulation.fakes.supervisord import SimulatedClient, Supervisord

# Each program as a shell script, with its stop signal and its simulated equivalent.
PROGRAMS = {
    "fails": ("exit 3", signal.SIGTERM, Behaviour(runs_for=0, exits_with=3)),
    "stubborn": ("exec sleep 60", signal.SIGWINCH, Behaviour(stops_slowly=True)),
}


class Server:
    def __init__(self, client, notifications, directory):
        self.client, self.notifications, self.directory = client, notifications, directory

    async def add(self, name, grace=60.0):
        script, stop_signal, _ = PROGRAMS[name]
        settings = ProgramSettings(
            id=name,
            group="web",
            name=name,
            file="/bin/sh",
            argv=["sh", "-c", script],
            environment={"PATH": os.defpath},
            directory="/",
            uid=os.getuid(),
            gid=os.getgid(),
            groups=[],
            stdout="",
            stderr="",
            started_mark=str(self.directory / name),
            log_bytes=0,
            log_backups=0,
            stop_signal=stop_signal,
            grace_seconds=grace,
        )
        await self.client.add(settings)

    async def wait(self, until=lambda status: status.ended):
        """Return the only program's status. Every change must cause a notification."""
        changed, path = asyncio.Event(), self.directory / "test.sock"
        with self.notifications.listen(path, changed):
            while True:
                changed.clear()
                (status,) = (await self.client.changes("", 0, str(path))).programs
                if until(status):
                    return status
                await changed.wait()

    async def run(self, name, grace=60.0):
        await self.add(name, grace)
        await self.client.start(name)
        return await self.wait(lambda status: status.state == "RUNNING" or status.ended)


@pytest.fixture(params=["real", "simulated"])
async def server(request, tmp_path):
    if request.param == "simulated":
        engine = Engine("node", Workload(Random(0)), mock.Mock())
        engine.tasks = {name: api.Task(id=name) for name in PROGRAMS}
        engine.workload.choose_behaviour = lambda task: PROGRAMS[task.id][2]
        supervisord = Supervisord(engine, SystemClock(), Random(0))
        yield Server(SimulatedClient("unix:///simulated", supervisord), supervisord, tmp_path)
        return
    with state_directory() as state_dir:
        async with host_engine(state_dir) as engine, engine.client() as client:
            yield Server(client, Notifications(), state_dir.root)


def outcome(status):
    return status.state, status.started, status.pid, status.exit_code, status.signal, status.failure


async def test_program_runs_once_until_it_is_removed(server):
    client = server.client
    await server.run("fails")
    assert ("EXITED", True, 0, 3, 0, "") == outcome(await server.wait())
    assert (server.directory / "fails").exists()
    before = await client.changes("", 0, "")
    await server.add("fails")
    for request in (client.start, client.stop, client.kill):
        await request("fails")
    after = await client.changes(before.boot, before.number, "")
    assert (True, False, []) == (before.whole, after.whole, after.programs)

    await client.remove("fails")
    await client.info()
    await client.remove("fails")
    for request in (client.start, client.stop, client.kill):
        with pytest.raises(GoneError):
            await request("fails")


async def test_stop_cancels_a_start(server):
    await server.add("stubborn")
    await server.client.stop("stubborn")
    await server.client.start("stubborn")
    assert ("STOPPED", False, 0, 0, 0, "stopped before it started") == outcome(await server.wait())


@pytest.mark.parametrize("grace", [0.1, 60.0])
async def test_stopping_program_is_killed_after_its_grace_period_or_on_request(server, grace):
    running = await server.run("stubborn", grace)
    await server.client.stop("stubborn")
    if grace > 1:
        assert running.pid == (await server.wait(lambda status: status.state == "STOPPING")).pid
        await server.client.kill("stubborn")
    assert ("STOPPED", True, 0, 137, 9, "") == outcome(await server.wait())


async def test_client_detects_another_run_of_supervisord(server):
    client = server.client
    assert not await client.is_shutting_down((await client.info()).boot)
    assert await client.is_shutting_down("an earlier run")
    assert "stop_command" in (await client.plugin()).settings
