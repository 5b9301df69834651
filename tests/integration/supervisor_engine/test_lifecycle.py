"""Tests for the lifecycle of host processes on a real supervisord."""

import asyncio
import os
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.ctl.views.rows import node_fields
from swarmd.errors import CannotBootError
from swarmd.rules.scheduling import node_problems
from swarmd.state.state_dir import StateDir
from swarmd.system.versions import OLDEST_PLUGIN
from tests.fakes.running_node import is_alive
from tests.support.servers.host_engine import (
    HostEngine,
    eventually,
    host_engine,
    host_task,
    state_directory,
    supervisorctl,
    task_pid,
    wait_exit_error,
)
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    RejectedError,
)
from workers.agent.executors.supervisor.cgroup import V2, parse_mounts, parse_own

pytestmark = pytest.mark.timeout(60)
as_root = pytest.mark.skipif(os.getuid() != 0, reason="needs root")


# Start and exit


async def test_describe_advertises_the_engine(engine: HostEngine) -> None:
    description = api.NodeDescription()
    await engine.executor.describe(description)
    plugins = [(plugin.type, plugin.name) for plugin in description.engine.plugins]
    assert [("Engine", "supervisor")] == [item for item in plugins if item[0] == "Engine"]
    assert description.engine.engine_version


async def test_successful_task_completes(engine: HostEngine) -> None:
    controller = await engine.start_task("true")
    await controller.wait()
    assert 0 == (await controller.container_status()).exit_code


async def test_exit_code_is_reported(engine: HostEngine) -> None:
    error = await wait_exit_error(await engine.start_task("sh", "-c", "exit 3"))
    assert (3, "task: non-zero exit (3)") == (error.code, str(error))


async def test_fatal_signal_is_reported_by_name(engine: HostEngine) -> None:
    error = await wait_exit_error(await engine.start_task("sh", "-c", "kill -SEGV $$"))
    assert (139, "task: non-zero exit (139): SIGSEGV") == (error.code, str(error))


async def test_container_status_has_program_name_and_pid(engine: HostEngine) -> None:
    task = host_task("sleep", "60")
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    status = await controller.container_status()
    assert f"web:1.{task.id}" == status.container_id
    assert is_alive(status.pid)


async def test_args_without_a_command_are_executed(engine: HostEngine) -> None:
    assert "hello\n" == await engine.run_task(args=["echo", "hello"])


async def test_unknown_command_is_rejected(engine: HostEngine) -> None:
    with pytest.raises(RejectedError, match="command: no-such-thing is not found in /usr/local"):
        await engine.prepare_task("no-such-thing")


async def test_exec_error_fails_the_start(engine: HostEngine, tmp_path: Path) -> None:
    script = tmp_path / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    controller = await engine.prepare_task(str(script))
    with pytest.raises(ExecutorError, match=r"cannot start: cannot run .*/script: No such file"):
        await controller.start()


async def test_controller_calls_are_idempotent(engine: HostEngine) -> None:
    controller = await engine.start_task("sleep", "60")
    await controller.prepare()
    with pytest.raises(AlreadyStartedError):
        await controller.start()
    for _ in range(2):
        await controller.shutdown()
        await controller.terminate()
    for _ in range(2):
        await controller.remove()
    assert api.ContainerStatus() == await controller.container_status()


async def test_remove_deletes_process_files_and_program(engine: HostEngine) -> None:
    controller = await engine.start_task("sh", "-c", "echo hello; sleep 60")
    pid = await task_pid(controller)
    await controller.remove()
    assert not is_alive(pid)
    assert [] == list(engine.state_dir.tasks.iterdir())
    assert "" == supervisorctl(engine.state_dir.supervisor, "status")


async def test_task_cannot_be_started_twice(engine: HostEngine) -> None:
    controller = await engine.start_task("true")
    await controller.wait()
    name = (await controller.container_status()).container_id
    assert "ERROR (spawn error)" in supervisorctl(engine.state_dir.supervisor, "start", name)


async def test_two_hundred_tasks_start_and_stop_together(engine: HostEngine) -> None:
    async with asyncio.TaskGroup() as group:
        for _ in range(200):
            group.create_task(engine.start_task("sleep", "60"))
    async with engine.client() as client:
        assert 200 == len((await client.changes("", 0, "")).programs)
        assert await client.call("swarmd.stopAllTasks")
        assert [] == (await client.changes("", 0, "")).programs


async def test_stalled_subscriber_does_not_block_supervisord(
    engine: HostEngine, tmp_path: Path
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as subscriber:
        path = str(engine.state_dir.root / "subscriber")
        subscriber.bind(path)
        async with engine.client() as client:
            for _ in range(100):
                await client.changes("", 0, path)  # the socket's queue holds ten
                await (await engine.prepare_task("true")).remove()
            await (await engine.start_task("true")).wait()


# Selecting a supervisord


async def test_new_executor_adopts_running_and_exited_tasks(
    state_dir: StateDir,
) -> None:
    running, exited = host_task("sleep", "60"), host_task("sh", "-c", "sleep 0.3; exit 5")
    async with host_engine(state_dir) as first:
        for task in (running, exited):
            await first.controller(task).prepare()
            await first.controller(task).start()
        supervisord, pid = first.pid, await task_pid(first.controller(running))
    async with host_engine(state_dir) as second:
        with pytest.raises(AlreadyStartedError):
            await second.controller(running).start()
        assert 5 == (await wait_exit_error(second.controller(exited))).code
        assert (supervisord, pid) == (second.pid, await task_pid(second.controller(running)))


@pytest.mark.parametrize("any_engine", [OLDEST_PLUGIN], indirect=True)
async def test_tasks_run_with_the_oldest_plugin(any_engine: HostEngine) -> None:
    node = api.Node()
    await any_engine.executor.describe(node.description)
    pending = f"restart pending: supervisord runs the plugin of swarmd {OLDEST_PLUGIN}"
    assert pending == node_fields(node, "", b"")["Problems"]
    assert not node_problems.of(node)  # which scheduling, alerts and metrics use
    assert "hello\n" == await any_engine.run_task("echo", "hello")


async def test_parent_supervisord_is_used(
    engine: HostEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUPERVISOR_SERVER_URL", engine.url)
    with state_directory() as other:
        async with host_engine(other) as inside:
            task = host_task("sleep", "60")
            await inside.controller(task).prepare()
            assert not (other.supervisor / "supervisord.pid").exists()
    assert task.id in supervisorctl(engine.state_dir.supervisor, "status")


async def test_configured_supervisord_is_used(engine: HostEngine) -> None:
    with state_directory() as other:
        address = engine.url.replace("unix://", "supervisor://")
        async with host_engine(other, address) as named:
            await named.start_task("true")
            assert not (other.supervisor / "supervisord.pid").exists()


@pytest.mark.parametrize("address", ["supervisor://host:9001", "supervisor:///" + "x" * 107])
async def test_invalid_address_is_rejected(state_dir: StateDir, address: str) -> None:
    with pytest.raises(CannotBootError, match="engine address"):
        async with host_engine(state_dir, address):
            pass


async def test_long_state_directory_uses_a_short_socket_path(state_dir: StateDir) -> None:
    deep = StateDir(state_dir.root / ("x" * 120))
    deep.make()
    async with host_engine(deep) as engine:
        await (await engine.start_task("true")).wait()
        async with engine.client() as client:
            await client.call("supervisor.shutdown")
        assert await eventually(lambda: not (deep.supervisor / "supervisord.pid").exists())
        Path(engine.url.removeprefix("unix://")).parent.joinpath("agent.sock").unlink()
        Path(engine.url.removeprefix("unix://")).parent.rmdir()


@pytest.fixture
def unit() -> Iterator[Path]:
    """Move this process into a cgroup like that of a systemd unit with Delegate=yes."""
    mounted = parse_mounts(Path("/proc/mounts").read_text())
    v2 = next((hierarchy.path for hierarchy in mounted if hierarchy.version == V2), None)
    if v2 is None or os.getuid() != 0:
        pytest.skip("needs root and cgroup v2")
    original = v2 / parse_own(Path("/proc/self/cgroup").read_text())
    unit = v2 / f"{os.getpid()}.service"
    unit.mkdir()
    os.setxattr(unit, "trusted.delegate", b"1")
    (unit / "cgroup.procs").write_text(str(os.getpid()))
    try:
        yield unit
    finally:
        (original / "cgroup.procs").write_text(str(os.getpid()))
        for directory, _, _ in os.walk(unit, topdown=False):
            Path(directory).rmdir()


async def test_tasks_run_inside_a_delegated_unit_cgroup(unit: Path) -> None:
    with state_directory() as state_dir:
        async with host_engine(state_dir) as engine:
            text = await engine.run_task("grep", "0::", "/proc/self/cgroup")
            assert text.startswith(f"0::/{unit.name}/swarmd/")
            assert str(engine.pid) in (unit / "supervisord" / "cgroup.procs").read_text().split()


# supervisorctl


async def test_supervisorctl_shows_the_tasks(engine: HostEngine) -> None:
    controller = await engine.start_task("sleep", "60", service="db")
    line = supervisorctl(engine.state_dir.supervisor, "status").split()
    assert [f"db:1.{controller._task.id}", "RUNNING"] == line[:2]


async def test_supervisorctl_update_keeps_tasks(engine: HostEngine) -> None:
    controller = await engine.start_task("sleep", "60")
    supervisorctl(engine.state_dir.supervisor, "update")
    assert is_alive(await task_pid(controller))


async def test_supervisorctl_stop_is_reported(engine: HostEngine) -> None:
    controller = await engine.start_task("sleep", "60")
    waiting = asyncio.create_task(wait_exit_error(controller))
    supervisorctl(engine.state_dir.supervisor, "stop", "web:*")
    assert 143 == (await waiting).code


async def test_supervisorctl_remove_deletes_the_task(engine: HostEngine) -> None:
    controller = await engine.start_task("true")
    await controller.wait()
    supervisorctl(engine.state_dir.supervisor, "remove", "web")
    async with engine.client() as client:
        assert [] == (await client.changes("", 0, "")).programs


# Memory footprint


def test_plugin_does_not_import_protobuf_grpc_or_asyncio() -> None:
    code = (
        "import sys, workers.agent.executors.supervisor.plugin.interface\n"
        "print([name for name in ('google.protobuf', 'grpc', 'asyncio') if name in sys.modules])"
    )
    result = subprocess.run(
        [sys.executable, "-c", code], capture_output=True, text=True, check=True
    )
    assert "[]" == result.stdout.strip()
