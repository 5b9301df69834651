"""A process ends with its task, and gets its stop signal first, however it has left the task."""

import asyncio
import os
import signal
import sys
from pathlib import Path
from subprocess import PIPE, Popen

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.features.task_usage import UsageReader
from swarmd.system.processes import task_marks
from swarmd.system.processes.task_marks import Mark
from swarmd.system.processes.task_processes import TaskProcesses
from tests.fakes.running_node import is_alive
from tests.support.objects.log_lines import single_lines
from tests.support.servers.host_engine import (
    eventually,
    first_line,
    host_engine,
    host_task,
    task_pid,
    wait_exit_error,
)

pytestmark = pytest.mark.timeout(90)
# The worker has its own session and no environment, as after `su -` or a change of its title.
PROGRAM = """
import os, resource, signal, sys, time
escape, result = sys.argv[1:]
if escape == "worker":
    def stop(*_):
        open(result, "w").close()
        sys.exit()
    signal.signal(signal.SIGUSR1, stop)
    print(os.getpid(), flush=True)
elif not os.fork():
    os.setsid()
    if "cgroup" in escape:
        own = open("/proc/self/cgroup").read().partition("0::")[2].strip()
        root = next(line.split()[1] for line in open("/proc/mounts") if " cgroup2 " in line)
        with open(f"{root}{own.rpartition('/swarmd/')[0]}/cgroup.procs", "w") as file:
            file.write("0")
    if "limits" in escape:
        resource.setrlimit(10, (resource.RLIM_INFINITY,) * 2)
    if "orphan" in escape and os.fork():
        os._exit(0)
    os.execve(sys.executable, [sys.executable, "-S", sys.argv[0], "worker", result], {})
time.sleep(600)
"""
_CGROUPS = "workers.agent.executors.supervisor.cgroup:CgroupTree._open"
has_cgroups = pytest.mark.skipif(
    os.geteuid() != 0 or " cgroup2 " not in Path("/proc/mounts").read_text(),
    reason="requires root and cgroup v2",
)
ESCAPES = ["orphan", pytest.param("cgroup orphan", marks=has_cgroups)]


@pytest.fixture
def start(tmp_path, inject):
    """Provide a function that starts the program. Only a task that leaves its cgroup has one."""
    (script := tmp_path / "program.py").write_text(PROGRAM)

    def prepare(escape):
        if "cgroup" not in escape:
            inject(_CGROUPS, "PermissionError(13, 'Permission denied')").touch()

        async def run(engine, result="stopped", **fields):
            command = (sys.executable, "-S", str(script), escape, str(tmp_path / result))
            controller = await engine.start_task(*command, stop_signal="SIGUSR1", **fields)
            return controller, int(await first_line(controller))

        return run

    return prepare


@pytest.mark.parametrize("escape", ESCAPES)
@pytest.mark.parametrize("end", ["stop", "crash"])
async def test_only_the_tasks_own_process_is_stopped(state_dir, start, tmp_path, escape, end):
    run = start(escape)
    async with host_engine(state_dir) as engine:
        (controller, worker), (_, other) = await run(engine), await run(engine, "other")
        assert UsageReader().read(await task_pid(controller), controller._task.id).processes == 2
        if end == "stop":
            await controller.shutdown()
        else:
            os.kill(await task_pid(controller), signal.SIGKILL)
            await controller._wait_exited()
        assert (is_alive(worker), is_alive(other)) == (False, True)
        assert (tmp_path / "stopped").exists()


@pytest.mark.parametrize("escape", ["limits", pytest.param("cgroup limits", marks=has_cgroups)])
async def test_child_without_a_mark_is_found_before_a_stop(state_dir, start, tmp_path, escape):
    run = start(escape)
    async with host_engine(state_dir) as engine:
        controller, worker = await run(engine)
        await controller.shutdown()
        assert (is_alive(worker), (tmp_path / "stopped").exists()) == (False, True)


@pytest.mark.parametrize("escape", ESCAPES)
async def test_process_is_stopped_after_a_crash_of_supervisord(state_dir, start, tmp_path, escape):
    run = start(escape)
    async with host_engine(state_dir) as engine:
        (_, worker), crashed = await run(engine), engine.pid
    os.kill(crashed, signal.SIGKILL)
    assert await eventually(lambda: not is_alive(crashed))
    async with host_engine(state_dir):
        assert (is_alive(worker), (tmp_path / "stopped").exists()) == (False, True)


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
async def test_copied_mark_of_another_user_is_ignored(engine):
    controller = await engine.start_task("sleep", "600", user="nobody")
    limits = Path(f"/proc/{await task_pid(controller)}/limits").read_text()
    mark = limits.partition("Max file locks")[2].split()[0]
    script = f"ulimit -Sx {mark}; echo; exec sleep 600"
    other = await asyncio.create_subprocess_exec(
        "bash", "-c", script, stdout=asyncio.subprocess.PIPE, user=1, start_new_session=True
    )
    try:
        await other.stdout.readline()
        await controller.shutdown()
        assert is_alive(other.pid)
    finally:
        other.kill()
        await other.communicate()


async def test_task_does_not_end_while_a_process_cannot_be_killed(state_dir, tmp_path, monkeypatch):
    (tmp_path / "sitecustomize.py").write_text(
        "import os, pkgutil\n"
        f"pkgutil.resolve_name('{_CGROUPS.rpartition('.')[0]}')._open = lambda *_: None\n"
        "def kill(pid, signum, real=os.kill):\n"
        f"    if str(pid) in os.listdir('{tmp_path}'):\n"
        "        raise PermissionError(1, 'Operation not permitted')\n"
        "    real(pid, signum)\n"
        "os.kill = kill\n"
    )
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=os.pathsep)
    async with host_engine(state_dir) as engine:
        script = "setsid sh -c 'echo $$; exec sleep 600' & wait"
        grace = times.duration(0.1)
        controller = await engine.start_task("sh", "-c", script, stop_grace_period=grace)
        pid = int(await first_line(controller))
        (tmp_path / str(pid)).touch()
        stop, problems = asyncio.create_task(controller.shutdown()), engine.executor._problems
        assert await eventually(lambda: "sleep" in problems.current.get("stuck", ""))
        assert problems.current["stuck"] == (
            f"process {pid} (sleep) of web cannot be ended: it belongs to another user."
            f" Run `sudo kill {pid}`"
        )
        assert not stop.done()
        os.kill(pid, signal.SIGKILL)
        await stop
        assert ((await wait_exit_error(controller)).code, problems.current) == (143, {})


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
@pytest.mark.parametrize("wrapper", ["exec {}", "{}; exit"])
async def test_command_of_su_gets_the_grace_period(engine, wrapper):
    script = 'trap "sleep 2.5; echo saved; exit" TERM; echo ready; sleep 600 & wait'
    controller = await engine.start_task("sh", "-c", wrapper.format(f"su root -c '{script}'"))
    await first_line(controller)
    await controller.shutdown()
    lines = [
        line.data async for line in single_lines(controller.logs(api.LogSubscriptionOptions()))
    ]
    assert lines == [b"ready\n", b"saved\n"]


@pytest.mark.skipif(os.geteuid() != 0, reason="requires root")
def test_marked_child_of_another_user_belongs_to_its_parent():
    mark = Mark.of("web", "one")
    script = f"ulimit -Sx {mark.limit[1]}; setpriv --reuid=1 sh -c 'echo $$; exec cat' <&0 & wait"
    with Popen(["bash", "-c", script], stdin=PIPE, stdout=PIPE, start_new_session=True) as parent:
        child = int(parent.stdout.readline())
        assert set(TaskProcesses(mark, uid=2).find()) == {parent.pid, child}


async def test_daemon_is_measured_and_its_exit_is_a_failure(engine):
    task = host_task("sh", "-c", "setsid sleep 600 & echo $$")
    task.service_annotations.labels["swarmd.wait-for-children"] = "true"
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    first = int(await first_line(controller))
    assert await eventually(lambda: not Path(f"/proc/{first}").exists())
    assert UsageReader().read(first, controller._task.id).processes == 1
    daemon = await controller._link.wait(task.id, lambda status: status.pid != first)
    os.kill(daemon.pid, signal.SIGKILL)
    assert str(await wait_exit_error(controller)) == "task: its background process has exited"


async def test_login_restores_the_mark_for_a_later_crash(state_dir, start, tmp_path):
    run = start("limits")
    (sessions := tmp_path / "sessions").mkdir()
    with (tmp_path / "sitecustomize.py").open("a") as file:
        file.write("from workers.agent.executors.supervisor.plugin import logins\n")
        file.write(f"logins._SESSIONS = {bytes(sessions)}\n")
    async with host_engine(state_dir) as engine:
        controller, worker = await run(engine)
        assert task_marks.read(worker) is None
        (tmp_path / "new").touch()
        (tmp_path / "new").rename(sessions / "c1")  # as logind does
        assert await eventually(lambda: task_marks.read(worker) is not None)
        os.kill(await task_pid(controller), signal.SIGKILL)
        await controller._wait_exited()
        assert (is_alive(worker), (tmp_path / "stopped").exists()) == (False, True)
