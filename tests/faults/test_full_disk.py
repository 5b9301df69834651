"""A node reports a full state disk, loses no data, and stays usable. See also faults/matrix."""

import contextlib
import os
import signal
import sqlite3
import subprocess
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from swarmd import api
from swarmd.cli.lifecycle import count_tasks
from swarmd.errors import CannotBootError, ExitStatus
from swarmd.state.state_dir import StateDir
from swarmd.store import SqliteBackend
from swarmd.store.sqlite_file import write_database
from tests.support.faults.disks import fill, says_full
from tests.support.nodes.cluster import RealNode, wait
from tests.support.objects import builders

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]

_SIZE = "size=24m"
_FREE_BYTES = 256 << 10  # enough for a few dozen services


def test_start_fails_on_full_disk_until_space_is_freed(
    node: RealNode, mount: Callable[[str], Path]
) -> None:
    disk = mount(_SIZE)
    node.state_dir = disk / "state"
    ballast = fill(disk)
    status, line = node.run_until_exit()
    assert ExitStatus.CANNOT_BOOT == status
    assert str(node.state_dir) in line
    assert "No space left on device" in line
    ballast.unlink()
    node.run()


def test_boot_on_a_read_only_file_system(node: RealNode, mount: Callable[[str], Path]) -> None:
    disk = mount(_SIZE)
    node.state_dir = disk / "state"
    node.start()
    service = node.create_service("sleep", "1000")
    before = node.wait_running(service, 1)
    node.kill_all()
    StateDir(node.state_dir).remove_volatile()
    subprocess.run(["mount", "-o", "remount,ro", disk], check=True)
    node.start()
    pids = node.wait_running(service, 1, exclude=before)
    assert set(pids.values()) == node.task_processes().keys()
    status = node.swarmd("status")
    assert (ExitStatus.DEGRADED, True) == (status.returncode, "Read-only" in status.stdout)

    subprocess.run(["mount", "-o", "remount,rw", disk], check=True)
    wait(lambda: ExitStatus.CLEAN == node.swarmd("status").returncode, "the recovery")
    assert 0 == node.swarmd("restart").returncode
    assert pids == node.wait_running(service, 1)
    assert 0 == node.swarmd("stop", "--tasks").returncode
    assert {} == node.processes()


@pytest.mark.parametrize("command", ["start", "run"])
def test_boot_without_a_temporary_directory(mount: Callable[[str], Path], command: str) -> None:
    """On most servers, /tmp is on the disk that is full."""
    disk = mount(_SIZE)
    with RealNode(state_dir=disk / "state") as node:
        node.socket, node.environment["SWARM_SOCKET"] = disk / "s.sock", str(disk / "s.sock")
        node.run()
        service = node.create_service("sleep", "1000")
        before = node.wait_running(service, 1)
        node.kill_all()

        argv = node.argv
        script = "for d in /tmp /var/tmp; do mount --rbind $d $d; done"
        script += '; for d in /tmp /var/tmp /; do mount -o remount,bind,ro $d; done; exec "$@"'
        node.argv = lambda *args: ["unshare", "--mount", "sh", "-ec", script, "-", *argv(*args)]
        node.environment.pop("TMPDIR", None)
        getattr(node, command)()
        pids = node.wait_running(service, 1, exclude=before)
        assert set(pids.values()) == node.task_processes().keys()


def test_operator_can_find_and_remove_the_culprit(
    node: RealNode, mount: Callable[[str], Path]
) -> None:
    node.state_dir = mount(_SIZE) / "state"
    node.start()
    kept = node.create_service("sleep", "1000")
    node.wait_running(kept, 1)
    noisy = node.create_service("yes", "noise")
    wait(lambda: says_full(node.swarmd("status").stdout), "a full disk")
    assert "noise" in node.ctl("service", "logs", "--tail=3", noisy).stdout
    # `swarmd status` tests the disk itself, so it can notice before the node does.
    wait(lambda: says_full(node.swarmd("logs").stdout), "the node's warning")
    for flags in ((), ("--one-off",)):
        result = node.ctl_process("exec", *flags, kept, "echo", "hello")
        assert (0, "hello\n") == (result.returncode, result.stdout), result.stderr
    assert 0 == node.ctl("service", "rm", noisy).returncode
    wait(lambda: ExitStatus.CLEAN == node.swarmd("status").returncode, "free space")
    wait(lambda: not StateDir(node.state_dir).volatile.unsaved_store.exists(), "saved changes")

    node.kill_all()
    StateDir(node.state_dir).remove_volatile()
    node.start()
    assert {kept} == services(node)


@pytest.mark.parametrize("free", [4, 64])
def test_first_start_on_nearly_full_disk_fails_without_traceback(
    node: RealNode, mount: Callable[[str], Path], free: int
) -> None:
    disk = mount("size=4m")
    node.state_dir = disk / "state"
    fill(disk, free << 10)
    status, line = node.run_until_exit()
    assert (ExitStatus.CANNOT_BOOT, True) == (status, str(node.state_dir) in line), line
    assert says_full(line), line
    assert "Traceback" not in node.log


def test_unsaved_changes_survive_killed_subprocesses(
    node: RealNode, mount: Callable[[str], Path]
) -> None:
    disk = mount(_SIZE)
    node.state_dir = disk / "state"
    node.run()
    service, removed = (node.create_service("sleep", "1000") for _ in range(2))
    node.wait_running("", 2)
    before = node.running(service)
    ballast = fill(disk)
    node.remove_service(removed, settle=False)
    os.kill(*before.values(), signal.SIGKILL)
    pids = node.wait_running(service, 1, exclude=before)
    children = [node.worker_pid(name) for name in ("manager", "agent")]
    for pid in children:
        os.kill(pid, signal.SIGKILL)
    for pid in children:
        node.wait_ready(without=pid)
    assert {service} == services(node)
    wait(lambda: set(pids.values()) == node.task_processes().keys(), "the same process")
    ballast.unlink()
    wait(lambda: pids == node.running(), "the same task")


@pytest.mark.parametrize("full_during", ["start", "end"])
def test_result_of_an_unwatched_job_outlasts_supervisord(
    node: RealNode, mount: Callable[[str], Path], tmp_path: Path, full_during: str
) -> None:
    def running() -> set[str]:
        return {task.id for task in node.tasks() if task.status.state == api.TaskState.RUNNING}

    disk, go = mount(_SIZE), tmp_path / "go"
    node.state_dir = disk / "state"
    node.start()
    script = f"until [ -e {go} ]; do sleep 0.05; done; rm {go}"  # so a repeat never ends
    job = ("--name=job", "--mode=replicated-job", "host", "sh", "-c", script)
    assert 0 == node.ctl("service", "create", "-d", *job).returncode
    wait(running, "the job")
    if full_during == "start":  # Only the tmpfs has the record of the second attempt.
        ballast, (first,) = fill(disk), node.tasks()
        os.kill(first.status.container.pid, signal.SIGKILL)
        wait(lambda: running() - {first.id}, "the second attempt")
    started = running()
    assert "1 process is still running" in node.swarmd("stop").stdout
    go.touch()
    wait(lambda: not count_tasks(StateDir(node.state_dir)), "the end of the job")
    if full_during == "start":
        ballast.unlink()
    else:
        fill(disk)
    assert ExitStatus.CLEAN == node.swarmd("stop", "--tasks").returncode

    node.start()
    wait(lambda: not started & running(), "the result")
    assert started == {t.id for t in node.tasks() if t.status.state == api.TaskState.COMPLETE}


async def test_store_creation_is_atomic_on_nearly_full_disk(
    mount: Callable[[str], Path],
) -> None:
    disk = mount("size=2m")
    refused = 0
    for free in range(0, 200 << 10, 4096):
        ballast = fill(disk, free)
        refused += not await can_load(disk / "swarm.db")
        ballast.unlink()
        assert await can_load(disk / "swarm.db"), free
        for file in disk.iterdir():
            file.unlink()
    assert refused > 10


async def can_load(path: Path) -> bool:
    backend = SqliteBackend(path)
    try:
        return 0 == (await backend.load()).version
    except CannotBootError:
        return False
    finally:
        await backend.close()


def test_store_rewrite_is_atomic_on_nearly_full_disk(mount: Callable[[str], Path]) -> None:
    disk = mount("size=2m")
    path = disk / "swarm.db"
    rows = [("task", str(number), 1, 0, bytes(4000)) for number in range(50)]
    write_database(path, 1, 1, rows)
    size = path.stat().st_size
    for free in range(0, size + (200 << 10), 8192):
        ballast = fill(disk, free)
        with contextlib.suppress(sqlite3.Error, OSError):
            write_database(path, 1, 2, rows)
        ballast.unlink()
        with contextlib.closing(sqlite3.connect(path)) as connection:
            assert ("ok",) == connection.execute("PRAGMA integrity_check").fetchone()
            assert (50,) == connection.execute("SELECT count(*) FROM objects").fetchone()
    with contextlib.closing(sqlite3.connect(path)) as connection:
        assert (2,) == connection.execute("SELECT version FROM meta").fetchone()
        assert ("wal",) == connection.execute("PRAGMA journal_mode").fetchone()


def test_full_disk_blocks_only_writes(node: RealNode, mount: Callable[[str], Path]) -> None:
    disk = mount(_SIZE)
    node.state_dir = disk / "state"
    node.run()
    service = node.create_service("sleep", "1000", replicas=3)
    pids = node.wait_running(service, 3)
    children = [node.worker_pid(name) for name in ("manager", "agent")]
    ballast = fill(disk, _FREE_BYTES)
    acknowledged, error = create_until_refused(node)
    assert grpc.StatusCode.RESOURCE_EXHAUSTED == error.code()
    assert f"{node.state_dir / 'store' / 'swarm.db'}" in error.details()
    assert "the disk is full" in error.details()
    result = node.ctl("service", "create", "--name", "late", "--image", "host", "--command", "true")
    assert (1, 1) == (result.returncode, len(result.stderr.splitlines())), result.stderr
    wait(lambda: says_full(node.swarmd("status").stdout), "the cause")
    assert ExitStatus.DEGRADED == node.swarmd("status").returncode
    assert acknowledged <= services(node)  # reads still work
    assert children == [node.worker_pid(name) for name in ("manager", "agent")]
    ballast.unlink()
    new_service = node.create_service("sleep", "1000", replicas=2)
    node.wait_running(new_service, 2)
    wait(lambda: pids == node.running(service), "the original tasks")
    os.kill(children[0], signal.SIGKILL)  # force a reload from disk
    node.wait_ready(without=children[0])
    assert acknowledged | {service, new_service} == services(node)


def create_until_refused(node: RealNode) -> tuple[set[str], grpc.RpcError]:
    acknowledged: set[str] = set()
    with node.control() as control:
        while True:
            spec = builders.service(name=f"s{len(acknowledged)}", replicas=0).spec
            spec.annotations.labels["ballast"] = "x" * 4000
            try:
                reply = control.CreateService(api.CreateServiceRequest(spec=spec), timeout=20)
            except grpc.RpcError as error:
                return acknowledged, error
            acknowledged.add(reply.service.id)


def services(node: RealNode) -> set[str]:
    reply = node.call("ListServices", api.ListServicesRequest())
    return {service.id for service in reply.services}
