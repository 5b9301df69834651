"""A fault in one task neither ends nor stalls supervisord, and the task still ends."""

import asyncio
import os
import resource
import signal
import sys
import tempfile
import uuid
from pathlib import Path

import psutil
import pytest

from swarmd import api
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.faults.disks import fill, tmpfs_mounts
from tests.support.objects import builders
from tests.support.servers.host_engine import (
    HostEngine,
    eventually,
    first_line,
    host_engine,
    host_task,
    task_pid,
    wait_exit_error,
)
from workers.agent.executors import Dependencies
from workers.agent.executors.errors import ExecutorError

pytestmark = pytest.mark.timeout(120)
requires_root = pytest.mark.skipif(os.geteuid() != 0, reason="requires root")

_PLUGIN = "workers.agent.executors.supervisor.plugin"


def supervisord_log(engine: HostEngine) -> str:
    return (engine.state_dir.supervisor / "supervisord.log").read_text()


@pytest.mark.parametrize(
    "target",
    [
        "supervisor.process:Subprocess.spawn",
        f"{_PLUGIN}.task:TaskProcess._check_ready",
        "supervisor.process:Subprocess.finish",
        "swarmd.system.processes.task_processes:TaskProcesses.kill",
        f"{_PLUGIN}.runtime_directories:RuntimeDirectories.release",
    ],
)
async def test_exception_ends_only_its_task(state_dir: StateDir, inject, target: str):
    marker = inject(target)
    async with host_engine(state_dir) as engine:
        other = await task_pid(await engine.start_task("sleep", "600"))
        marker.touch()
        with pytest.raises(ExecutorError, match=r"error in supervisord: RuntimeError\('injected'"):
            await engine.run_task("sleep", "0.2")
        assert await eventually(lambda: "Traceback" in supervisord_log(engine))
        marker.unlink()
        assert "ok\n" == await engine.run_task("echo", "ok")
        assert is_alive(other)


@pytest.mark.parametrize(
    "target", ["supervisor.poller:Poller.poll", f"{_PLUGIN}.descendants:Descendants.check"]
)
async def test_exception_in_the_loop_loses_no_exit(state_dir: StateDir, inject, target: str):
    marker = inject(target)
    async with host_engine(state_dir) as engine:
        controller = await engine.start_task("sh", "-c", "setsid sleep 600 & wait")
        pid = await task_pid(controller)
        marker.touch()
        os.kill(pid, signal.SIGKILL)
        assert await eventually(lambda: "injected" in supervisord_log(engine))
        marker.unlink()
        assert 137 == (await wait_exit_error(controller)).code


async def test_denied_stop_signal_ends_only_its_task(state_dir: StateDir, inject):
    marker = inject("os.kill", "PermissionError(1, 'Operation not permitted')")
    async with host_engine(state_dir) as engine:
        other = await task_pid(await engine.start_task("sleep", "600"))
        controller = await engine.start_task("sleep", "600")
        pid = await task_pid(controller)
        marker.touch()
        stop = asyncio.create_task(controller.shutdown())
        assert await eventually(lambda: "cannot send signal 15" in supervisord_log(engine))
        os.kill(pid, signal.SIGKILL)
        await stop
        marker.unlink()
        assert is_alive(other)


async def test_descriptor_shortage_is_reported_until_it_ends(engine: HostEngine):
    controller = await engine.prepare_task("sleep", "600")
    async with engine.client() as client:
        await client.info()
        limits = resource.prlimit(engine.pid, resource.RLIMIT_NOFILE)
        in_use = len(list(Path(f"/proc/{engine.pid}/fd").iterdir()))
        resource.prlimit(engine.pid, resource.RLIMIT_NOFILE, (in_use, limits[1]))
        with pytest.raises(ExecutorError, match=r"(?i)too many open files"):
            await controller.start()
        assert "Too many open files" in (await client.changes("", 0, "")).shortage
        resource.prlimit(engine.pid, resource.RLIMIT_NOFILE, limits)
        while (await client.changes("", 0, "")).shortage:  # noqa: ASYNC110 - another process
            await asyncio.sleep(0.05)
    assert "ok\n" == await engine.run_task("echo", "ok")


@requires_root
async def test_deep_runtime_directory_is_deleted(engine: HostEngine):
    other = await task_pid(await engine.start_task("sleep", "600"))
    top = Path("/run") / f"swd-{uuid.uuid4().hex}"
    top.mkdir()
    script = 'cd $RUNTIME_DIRECTORY && mkdir -p $(printf "d/%.0s" $(seq 1500))'
    task = host_task("sh", "-c", script, user="nobody")
    task.service_annotations.labels["swarmd.runtime-directory"] = f"{top.name}/deep"
    controller = engine.controller(task)
    for step in (controller.prepare, controller.start, controller.wait):
        await step()
    assert await eventually(lambda: not any(top.iterdir()))
    top.rmdir()
    assert is_alive(other)


@requires_root
async def test_stalled_deletion_delays_no_task_and_keeps_no_secret(state_dir, inject, tmp_path):
    os.mkfifo(pipe := tmp_path / "pipe")
    inject("swarmd.system.trees._empty_in_child", f"OSError(open('{pipe}').read())").touch()
    secret = builders.secret(data=b"key")
    script = 'mkdir "$RUNTIME_DIRECTORY/new" && echo "$CREDENTIALS_DIRECTORY"'
    with tempfile.TemporaryDirectory(dir="/run") as top:
        Path(top).chmod(0o755)
        async with host_engine(state_dir) as engine:
            for _ in range(2):
                task = host_task("sh", "-c", script, user="nobody")
                task.service_annotations.labels["swarmd.runtime-directory"] = f"{Path(top).name}/a"
                task.spec.container.secrets.add(secret_id=secret.id, file={"name": "key"})
                dependencies = Dependencies({secret.id: secret}, {})
                controller = engine.executor.controller(task, dependencies, tmp_path / task.id)
                for step in (controller.prepare, controller.start, controller.wait):
                    await step()
                assert not Path((await first_line(controller)).decode()).parent.exists()
            assert 2 == len(list(Path(top).iterdir()))
            with pipe.open("w"):  # Waits until the deletion has stalled.
                (tmp_path / "failing").unlink()
            assert await eventually(lambda: not any(Path(top).iterdir()))


@requires_root
async def test_logging_resumes_after_failed_rotation_and_reopen(engine: HostEngine, tmp_path: Path):
    other = await task_pid(await engine.start_task("sleep", "600"))
    os.mkfifo(fifo := tmp_path / "input")
    driver = api.Driver(name="json-file", options={"max-size": "1k", "max-file": "3"})
    with tmpfs_mounts() as mount, fifo.open("r+b", buffering=0) as source:
        disk = mount("size=1m,nr_inodes=20")
        task = host_task("cat", str(fifo), spec={"log_driver": driver})
        controller = engine.executor.controller(task, Dependencies(), disk / task.id)
        await controller.prepare()
        await controller.start()
        source.write(b"first\n")
        assert b"first\n" == await first_line(controller)
        ballast = [fill(disk), *(disk / str(n) for n in range(os.statvfs(disk).f_ffree))]
        for path in ballast:
            path.touch()
        source.write(b"x" * 2000 + b"\n")
        assert await eventually(lambda: "dropping output" in supervisord_log(engine))
        os.kill(engine.pid, signal.SIGUSR2)
        assert await eventually(lambda: "logreopen" in supervisord_log(engine))
        for path in ballast:
            path.unlink()
        source.write(b"last\n")
        source.close()
        await controller.wait()
        assert "last\n" == (disk / task.id / "stdout.log").read_text()
    assert is_alive(other)


async def test_blocked_log_delays_no_task(engine: HostEngine):
    """Opening a FIFO blocks like a write to a stalled disk."""
    task = host_task("head", "-c", "20000000", "/dev/zero")
    log = engine.state_dir.tasks / task.id / "stdout.log"
    log.parent.mkdir()
    os.mkfifo(log)
    controller = engine.controller(task)
    for step in (controller.prepare, controller.start, controller.wait):
        await step()
    await (await engine.start_task("echo", "ok")).wait()
    os.close(os.open(log, os.O_RDONLY | os.O_NONBLOCK))
    log.unlink()


async def test_fast_writer_loses_no_output(engine: HostEngine):
    driver = api.Driver(name="json-file", options={"max-size": "100m"})
    task = host_task("head", "-c", "50000000", "/dev/zero", spec={"log_driver": driver})
    controller = engine.controller(task)
    for step in (controller.prepare, controller.start, controller.wait):
        await step()
    log = engine.state_dir.tasks / task.id / "stdout.log"
    assert await eventually(lambda: log.stat().st_size == 50_000_000)


async def test_busy_program_exits_and_another_starts_while_the_log_stalls(
    state_dir, inject, tmp_path
):
    os.mkfifo(pipe := tmp_path / "pipe")
    target = "workers.agent.executors.supervisor.rotating_log:RotatingLog._splice"
    inject(target, f"OSError(open('{pipe}').read())").touch()
    async with host_engine(state_dir) as engine:
        await engine.run_task("true")
        descriptors = psutil.Process(engine.pid).num_fds()
        for _ in range(2):
            await (await engine.start_task("head", "-c", "50M", "/dev/zero")).wait()
        with pipe.open("w"):  # Waits for the stalled write.
            (tmp_path / "failing").unlink()
        assert await eventually(lambda: psutil.Process(engine.pid).num_fds() <= descriptors)


async def test_pipe_shrinks_when_its_program_is_quiet(engine: HostEngine):
    script = """
import fcntl, os, time
usual = fcntl.fcntl(1, fcntl.F_GETPIPE_SZ)
os.write(1, bytes(1 << 20))
while fcntl.fcntl(1, fcntl.F_GETPIPE_SZ) != usual:
    time.sleep(0.05)
print("shrunk")
"""
    assert (await engine.run_task(sys.executable, "-Sc", script)).endswith("shrunk\n")
