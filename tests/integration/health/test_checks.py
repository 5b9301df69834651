"""Built-in checks, the withdraw action and the watchdog, with real programs."""

import os
import shutil
import signal
import sys

import pytest

from swarmd import api
from swarmd.api import conditions
from tests.support.apps import picky_server
from tests.support.host.ports import free_port
from tests.support.servers.docker_engine import network
from tests.support.servers.host_engine import eventually

pytestmark = pytest.mark.timeout(240)
State = api.TaskState
SERVER = "touch up; exec busybox httpd -f -p 127.0.0.1:${PORT:-80}"


def needs(program):
    return pytest.mark.skipif(not shutil.which(program), reason=f"requires {program}")


@needs("busybox")
async def test_withdrawn_task_recovers_after_an_agent_restart(agent):
    common = {"health_action": "withdraw", "port": "auto"}
    tasks = [
        agent.task(SERVER, health_http="80/up" if agent.dockerd else "/up", **common),
        agent.task(SERVER, check="test -e up", **common),
    ]
    agent.assign(*tasks)
    before = [await agent.wait(task, State.RUNNING) for task in tasks]
    for task in tasks:
        agent.path(task, "up").unlink()
        await agent.wait(task, conditions.is_unhealthy)
    await agent.stop()
    await agent.start()
    assert "HTTP status 404" in (await agent.wait(tasks[0], conditions.is_unhealthy)).err
    for task, old in zip(tasks, before, strict=True):
        assert conditions.is_unhealthy(await agent.wait(task, State.RUNNING))
        agent.path(task, "up").touch()
        new = await agent.wait(task, lambda status: not conditions.is_unhealthy(status))
        new.ClearField("applied_by")
        assert old == new


@needs("busybox")
@pytest.mark.parametrize(
    ("daemon", "own_network"),
    [("host", False), ("docker", False), ("docker", True)],
    indirect=["daemon"],
)
async def test_other_program_on_the_port_does_not_pass(agent, own_network):
    port = str(free_port())
    server, idle = (agent.task(f"PORT={port}; {s}", health_tcp=port) for s in (SERVER, "sleep 99"))
    for task in (server, idle) if agent.dockerd and not own_network else ():
        task.networks[0].CopyFrom(network("host", "host"))
    idle.spec.container.healthcheck.ClearField("start_period")
    agent.assign(server)
    assert State.RUNNING == (await agent.wait(server, State.RUNNING)).state
    agent.assign(server, idle)
    error = (await agent.wait(idle, lambda status: status.err)).err
    assert ("does not listen" if own_network else "another program") in error


@pytest.mark.parametrize("daemon", ["host"], indirect=True)
async def test_status_400_names_health_host_before_and_after_the_verdict(agent):
    server = f"exec {sys.executable} {picky_server.__file__}"
    starting, failing, named = (
        agent.task(server, port="auto", health_http="/", **options)
        for options in ({}, {}, {"health_host": "shop.example"})
    )
    failing.spec.container.healthcheck.start_period.FromSeconds(2)
    agent.assign(starting, failing, named)
    advice = "; set health_host to a name that the program accepts"
    status = await agent.wait(starting, lambda status: status.err)
    assert (State.STARTING, True) == (status.state, status.err.endswith(advice))
    assert advice in (await agent.wait(failing, State.FAILED)).err
    assert not (await agent.wait(named, State.RUNNING)).err
    agent.path(starting, "any-host").touch()
    assert not (await agent.wait(starting, State.RUNNING)).err


@needs("systemd-notify")
@pytest.mark.parametrize("daemon", ["host"], indirect=True)
async def test_watchdog_stops_only_a_silent_worker(agent):
    beat = "systemd-notify --no-block WATCHDOG=1; echo $WATCHDOG_USEC >>beats; sleep 0.5"
    task = agent.task(f"until test -e hang; do {beat}; done; sleep 99", watchdog="3s")
    agent.path(task, "beats").touch()

    async def wait_beats(count):
        size = agent.path(task, "beats").stat().st_size + 8 * count
        assert await eventually(lambda: agent.path(task, "beats").stat().st_size >= size)

    agent.assign(task)
    await agent.wait(task, State.RUNNING)
    await agent.stop()
    os.kill(agent.engine.pid, signal.SIGSTOP)
    try:
        await wait_beats(8)
    finally:
        os.kill(agent.engine.pid, signal.SIGCONT)
    await agent.start()
    await wait_beats(2)
    assert "started" == agent.manager(task).status.message
    assert {"3000000"} == set(agent.path(task, "beats").read_text().split())
    agent.path(task, "hang").touch()
    status = await agent.wait(task, State.FAILED)
    assert "task: unhealthy: the process did not send WATCHDOG=1 for 3s" == status.err
