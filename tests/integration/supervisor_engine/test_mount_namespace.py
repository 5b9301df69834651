"""Root enters a task's mount namespace only if swarmd created it."""

import asyncio
import os
import shutil
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.state.task_dirs import TaskDirs
from tests.support.servers.health_checks import next_verdict
from tests.support.servers.host_engine import HostEngine, first_line, host_task, task_pid
from workers.agent.executors import Dependencies, MountedVolume
from workers.agent.executors.supervisor import resolver, task_network

UNSHARE = ("unshare", "--user", "--map-root-user", "--mount")


@pytest.fixture
def shared() -> Iterator[Path]:
    """Provide a directory that the task's user can write to."""
    if os.getuid() or subprocess.run([*UNSHARE, "true"], user="nobody", check=False).returncode:
        pytest.skip("requires root and unprivileged user namespaces")
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o777)
        (Path(name) / "volume").mkdir()
        yield Path(name)


def with_volume(engine: HostEngine, task: api.Task, shared: Path):
    task.spec.container.mounts.add(type=api.Mount.CLUSTER, target=str(shared / "target"))
    dependencies = Dependencies(volumes=[MountedVolume(str(shared / "volume"))])
    directory = engine.state_dir.tasks / task.id
    return engine.executor.controller(task, dependencies, directory), directory


async def test_health_check_does_not_see_mounts_that_the_task_made(engine, shared):
    (shared / "volume/genuine").touch()
    script = f"mount -t tmpfs none {shared}/target && touch {shared}/mounted && sleep 1000"

    health = api.HealthConfig(
        test=["CMD-SHELL", f"test -e {shared}/mounted -a -e {shared}/target/genuine"],
        interval=times.duration(0.05),
        retries=1,
        start_period=times.duration(60),
        start_interval=times.duration(0.05),
    )
    task = host_task(*UNSHARE, "sh", "-c", script, user="nobody", healthcheck=health)
    controller, _ = with_volume(engine, task, shared)
    await controller.prepare()
    await controller.start()
    assert "healthy" == await next_verdict(controller)
    assert not Path(f"/proc/{await task_pid(controller)}/root{shared}/target/genuine").exists()


async def test_restoring_dns_runs_no_program_from_the_task(engine, shared):
    planted = shared / "planted"
    planted.write_text(f"#!/bin/sh\nid -u > {shared}/ran\n")
    planted.chmod(0o755)
    script = f"mount --bind {planted} {shutil.which('mount')} && echo ready && sleep 1000"
    task = host_task(*UNSHARE, "sh", "-c", script, user="nobody")
    controller, directory = with_volume(engine, task, shared)
    await controller.prepare()
    await controller.start()
    assert b"ready\n" == await first_line(controller)
    pid = await task_pid(controller)

    await asyncio.to_thread(
        resolver.write, TaskDirs(engine.state_dir), directory.name, "127.0.0.99"
    )
    await task_network.remount(TaskDirs(engine.state_dir), directory.name, pid)

    assert not (shared / "ran").exists()
    assert "127.0.0.99" not in Path(f"/proc/{pid}/root/etc/resolv.conf").read_text()


async def test_dns_is_restored_in_a_namespace_that_swarmd_created(engine, shared):
    controller, directory = with_volume(engine, host_task("sleep", "1000", user="nobody"), shared)
    await controller.prepare()
    await controller.start()
    pid = await task_pid(controller)

    await asyncio.to_thread(
        resolver.write, TaskDirs(engine.state_dir), directory.name, "127.0.0.99"
    )
    await task_network.remount(TaskDirs(engine.state_dir), directory.name, pid)

    assert "127.0.0.99" in Path(f"/proc/{pid}/root/etc/resolv.conf").read_text()
    assert "127.0.0.99" not in resolver.RESOLV_CONF.read_text()


async def test_volumes_and_restored_dns_work_in_a_sandbox(engine, shared):
    script = f"touch {shared}/target/written && echo ready && sleep 1000"
    task = host_task("sh", "-c", script, labels={"swarmd.sandbox": "true"})
    controller, directory = with_volume(engine, task, shared)
    await controller.prepare()
    await controller.start()
    assert b"ready\n" == await first_line(controller)
    assert (shared / "volume/written").exists()
    pid, dirs = await task_pid(controller), TaskDirs(engine.state_dir)

    await asyncio.to_thread(resolver.write, dirs, directory.name, "127.0.0.99")
    await task_network.remount(dirs, directory.name, pid)

    restored = Path(f"/proc/{pid}/root/etc/resolv.conf")
    assert "127.0.0.99" in restored.read_text()
    assert not os.access(restored, os.W_OK)
