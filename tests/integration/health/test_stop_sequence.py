"""Stop tasks for each reason, with each interruption, on both engines."""

import asyncio
import signal
import sys

import pytest

from swarmd import api
from swarmd.api import conditions
from swarmd.api.conditions import StopReason
from swarmd.common.concurrency import OwnedTasks
from swarmd.rules.replicas import overlap
from tests.support.servers.host_engine import eventually, supervisorctl

pytestmark = pytest.mark.timeout(240)
State = api.TaskState
# Notes its stop signal, and exits with 0 when the test allows it.
PROGRAM = "trap 'touch signalled' TERM; touch up; until rm exit; do sleep 0.2; done 2>/dev/null"
TRIGGER = (
    f'{sys.executable} -S -c "import os, _socket as s; s.socket(s.AF_UNIX, s.SOCK_DGRAM).sendto('
    "b'WATCHDOG=trigger', os.environ['NOTIFY_SOCKET'])\""
)
AFTER_UP = "until test -e go; do sleep 0.2; done"
OUTCOMES = {
    StopReason.REQUESTED: (State.SHUTDOWN, ""),
    StopReason.UNHEALTHY: (State.FAILED, "task: unhealthy"),
    StopReason.NODE_SHUTDOWN: (State.FAILED, "the node that ran task"),
    StopReason.LEASE_EXPIRED: (State.FAILED, "lease expired"),
    StopReason.WATCHDOG: (State.FAILED, "task: unhealthy: the process sent WATCHDOG=trigger"),
    StopReason.EXTERNAL: (State.FAILED, "task: stopped through supervisord"),
    StopReason.EXITED: (State.FAILED, "task: non-zero exit (3)"),
    StopReason.RESTART: (State.RUNNING, ""),
}
SIGNALLED_BY_AGENT = {*list(OUTCOMES)[:3], StopReason.WATCHDOG}


def build(agent, reason):
    script, settings = {
        StopReason.UNHEALTHY: (PROGRAM, {"check": "test ! -e go"}),
        StopReason.WATCHDOG: (f"({AFTER_UP}; {TRIGGER}) & {PROGRAM}", {"watchdog": "1h"}),
        StopReason.EXITED: (f"({PROGRAM}) & {AFTER_UP}; exit 3", {}),
    }.get(reason, (PROGRAM, {}))
    return agent.task(script, node_loss="never", **settings)


async def cause(agent, task, reason):
    manager = agent.manager(task)
    agent.path(task, "go").touch()
    if reason is not StopReason.RESTART:
        manager.freeze()  # no local restart while the session is lost
    if reason is StopReason.NODE_SHUTDOWN:
        await manager.stop_for_shutdown()
    elif reason is StopReason.LEASE_EXPIRED:
        manager.expire_lease()
        await manager.signal(signal.SIGTERM)
    elif reason in (StopReason.EXTERNAL, StopReason.RESTART):
        command = "stop" if reason is StopReason.EXTERNAL else "restart"
        name = manager.status.container.container_id
        await asyncio.to_thread(supervisorctl, agent.state_dir.supervisor, command, name)


async def begin_stops(agent, causes):
    tasks = {reason: build(agent, reason) for reason in list(OUTCOMES)[: agent.dockerd and 4]}
    agent.assign(*tasks.values())
    for reason, task in tasks.items():
        await agent.wait(task, State.RUNNING)
        assert await eventually(agent.path(task, "up").exists)
        causes.start(cause(agent, task, reason))
    tasks[StopReason.REQUESTED].desired_state = State.SHUTDOWN
    agent.assign(*tasks.values())
    for reason, task in tasks.items():
        reported = conditions.stop_reason(await agent.wait(task, conditions.stop_reason))
        assert reported is (StopReason.EXTERNAL if reason is StopReason.RESTART else reason)
        assert await eventually(agent.path(task, "signalled").exists)
        if reason in SIGNALLED_BY_AGENT:
            assert reason is agent.drained[task.id][0]
            assert "signalled" not in agent.drained[task.id][1]
    return tasks


@pytest.mark.parametrize("interruption", ["update", "agent restart", "lost session"])
async def test_saved_reason_decides_the_final_state(agent, interruption):
    async with OwnedTasks() as causes:
        tasks = await begin_stops(agent, causes)
        if interruption == "update":
            for task in tasks.values():
                task.service_annotations.labels["swarmd.restart-max-delay"] = "10s"
            agent.assign(*tasks.values())
        else:
            await (agent.disconnect() if interruption == "lost session" else agent.stop())
        if interruption == "agent restart":
            await agent.start()
        for task in tasks.values():
            agent.path(task, "exit").touch()
        if interruption == "lost session":
            assert await eventually(lambda: len(agent.tasks.live()) <= 1)
            agent.connect()
        for reason, task in tasks.items():
            state, error = OUTCOMES[reason]
            await agent.wait(
                task, lambda s: s.state >= State.RUNNING and not conditions.stop_reason(s)
            )
            status = agent.reported[task.id]
            assert (reason, state, error) == (
                reason,
                status.state,
                status.err[: len(error) or None],
            )
            assert "terminating" not in status.message


async def test_removal_keeps_the_grace_period(agent):
    async with OwnedTasks() as causes:
        tasks = await begin_stops(agent, causes)
        agent.assign(last := agent.task("true"))
        await agent.wait(last, State.COMPLETE)
        assert len(tasks) == len(agent.tasks.live())
        for task in tasks.values():
            agent.path(task, "exit").touch()
        assert await eventually(lambda: len(agent.tasks.known()) == 1)
        assert not any(agent.path(task, "exit").exists() for task in tasks.values())


async def test_task_that_never_becomes_healthy_is_stopped(agent):
    task = agent.task("sleep 100", check="echo broken; false", health_action="withdraw")
    task.spec.container.healthcheck.ClearField("start_period")
    task.spec.container.stop_signal = "SIGKILL"
    agent.assign(task)
    status = await agent.wait(task, State.RUNNING)
    assert (State.FAILED, "starting", 137) == (
        status.state,
        status.message,
        status.container.exit_code,
    )
    on_host = "task: unhealthy: 1 health checks failed in a row: broken"
    in_container = "task: non-zero exit (137): unhealthy container: broken"
    assert (in_container if agent.dockerd else on_host) == status.err


async def test_hung_task_is_replaceable_only_if_overlap_is_safe(agent, monkeypatch):
    monkeypatch.setattr(overlap, "EXIT_SECONDS", 0)

    def hung(setup="", **settings):
        code = f'import fcntl, os, socket; {setup}; os.system("touch up; sleep 99")'
        python = f"{sys.executable} -S -c '{code}'"
        script = f"trap '' TERM; {python if setup else 'sleep 99'}"
        task = agent.task(script, check="test -e up", **{"shares": False} | settings)
        if not setup:
            agent.path(task, "up").touch()
        return task

    listen = 's = socket.create_server(("127.0.0.1", int(os.getenv("PORT", 0))))'
    safe, unsafe = [hung()], [hung(node_loss="never")]
    if agent.dockerd:
        unsafe.append(hung(shares=True))
    else:
        safe.append(hung(listen, port="auto"))
        unsafe += [hung(listen), hung('f = open("lock", "w"); fcntl.flock(f, fcntl.LOCK_EX)')]
    agent.assign(*safe, *unsafe)
    for task in (*unsafe, *safe):
        await agent.wait(task, State.RUNNING)
        agent.path(task, "up").unlink()
        await agent.wait(task, State.FAILED if task in safe else conditions.stop_reason)
    assert {State.RUNNING} == {agent.reported[task.id].state for task in unsafe}
    assert len(safe + unsafe) == len(agent.tasks.live())
