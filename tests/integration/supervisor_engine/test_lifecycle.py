"""Host processes in a real supervisord: what their spec asks is what they get."""

import asyncio
import os
import signal
import socket
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.errors import CannotBootError
from swarmd.state.state_dir import StateDir
from tests.support import legacy_plugin
from tests.support.host_engine import (
    HostEngine,
    eventually,
    host_engine,
    host_task,
    is_alive,
    state_directory,
    supervisorctl,
    task_pid,
    wait_exit_error,
)
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    ExitError,
    RejectedError,
)
from workers.agent.executors.supervisor import private_supervisord
from workers.agent.executors.supervisor.cgroup import V2, parse_mounts, parse_own
from workers.agent.executors.supervisor.messages import FIRST_PLUGIN
from workers.agent.executors.supervisor.plugin import interface

pytestmark = pytest.mark.timeout(60)
as_root = pytest.mark.skipif(os.getuid() != 0, reason="needs root")


# Life and end


async def test_the_node_says_that_it_has_the_engine(engine: HostEngine) -> None:
    description = api.NodeDescription()
    await engine.executor.describe(description)
    named = [(plugin.type, plugin.name) for plugin in description.engine.plugins]
    assert [("Engine", "supervisor")] == named
    assert description.engine.engine_version


async def test_a_task_that_ends_well_completes(engine: HostEngine) -> None:
    controller = await engine.start_task("true")
    await controller.wait()
    assert 0 == (await controller.container_status()).exit_code


async def test_an_exit_status_is_told(engine: HostEngine) -> None:
    error = await wait_exit_error(await engine.start_task("sh", "-c", "exit 3"))
    assert (3, "task: non-zero exit (3)") == (error.code, str(error))


async def test_a_signal_is_named(engine: HostEngine) -> None:
    error = await wait_exit_error(await engine.start_task("sh", "-c", "kill -SEGV $$"))
    assert (139, "task: non-zero exit (139): SIGSEGV") == (error.code, str(error))


async def test_the_container_status_names_the_program(engine: HostEngine) -> None:
    task = host_task("sleep", "60")
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    status = await controller.container_status()
    assert f"web:1.{task.id}" == status.container_id
    assert is_alive(status.pid)


async def test_args_alone_are_a_command(engine: HostEngine) -> None:
    assert "hello\n" == await engine.run_task(args=["echo", "hello"])


async def test_an_unknown_command_is_rejected_with_the_reason(engine: HostEngine) -> None:
    with pytest.raises(RejectedError, match="command: no-such-thing is not found in /usr/local"):
        await engine.prepare_task("no-such-thing")


async def test_a_command_that_exec_refuses_fails_the_start(
    engine: HostEngine, tmp_path: Path
) -> None:
    script = tmp_path / "script"
    script.write_text("#!/no/such/interpreter\n")
    script.chmod(0o755)
    controller = await engine.prepare_task(str(script))
    with pytest.raises(ExecutorError, match=r"cannot start: cannot run .*/script: No such file"):
        await controller.start()


async def test_every_call_may_be_made_again(engine: HostEngine) -> None:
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


async def test_remove_leaves_nothing(engine: HostEngine) -> None:
    controller = await engine.start_task("sh", "-c", "echo hello; sleep 60")
    pid = await task_pid(controller)
    await controller.remove()
    assert not is_alive(pid)
    assert [] == list(engine.state_dir.tasks.iterdir())
    assert "" == supervisorctl(engine.state_dir.supervisor, "status")


async def test_a_task_runs_once(engine: HostEngine) -> None:
    controller = await engine.start_task("true")
    await controller.wait()
    name = (await controller.container_status()).container_id
    assert "ERROR (spawn error)" in supervisorctl(engine.state_dir.supervisor, "start", name)


# How fast it is known


async def test_an_end_is_known_within_200_milliseconds(engine: HostEngine) -> None:
    taken = []
    for _ in range(5):
        # Its output is closed, so nothing but the signal tells supervisord.
        controller = await engine.start_task("sh", "-c", "exec >/dev/null 2>&1 sleep 60")
        waiting = asyncio.create_task(controller.wait())
        pid = await task_pid(controller)
        begun = time.monotonic()
        os.kill(pid, signal.SIGKILL)
        with pytest.raises(ExitError):
            await waiting
        taken.append(time.monotonic() - begun)
    assert statistics.median(taken) < 0.2


async def test_two_hundred_tasks_run_within_seconds(engine: HostEngine) -> None:
    begun = time.monotonic()
    async with asyncio.TaskGroup() as group:
        for _ in range(200):
            group.create_task(engine.start_task("sleep", "60"))
    assert time.monotonic() - begun < 20  # two, with the processors to itself
    async with engine.client() as client:
        assert await client.call("swarmd.stopAllTasks")
        assert [] == (await client.changes("", 0, "")).programs


async def test_a_subscriber_that_does_not_read_freezes_nothing(
    engine: HostEngine, tmp_path: Path
) -> None:
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as deaf:
        path = str(engine.state_dir.root / "deaf")
        deaf.bind(path)
        async with engine.client() as client:
            for _ in range(100):
                await client.changes("", 0, path)  # the socket's queue holds ten
                await (await engine.prepare_task("true")).remove()
            await (await engine.start_task("true")).wait()


# Which supervisord


async def test_a_second_executor_adopts_what_runs_and_what_ended_meanwhile(
    state_dir: StateDir,
) -> None:
    runs, ended = host_task("sleep", "60"), host_task("sh", "-c", "sleep 0.3; exit 5")
    async with host_engine(state_dir) as first:
        for task in (runs, ended):
            await first.controller(task).prepare()
            await first.controller(task).start()
        supervisord, pid = first.pid, await task_pid(first.controller(runs))
    async with host_engine(state_dir) as second:
        with pytest.raises(AlreadyStartedError):
            await second.controller(runs).start()
        assert 5 == (await wait_exit_error(second.controller(ended))).code
        assert (supervisord, pid) == (second.pid, await task_pid(second.controller(runs)))


async def test_tasks_run_in_a_supervisord_that_the_first_release_started(
    state_dir: StateDir, monkeypatch: pytest.MonkeyPatch
) -> None:
    older = private_supervisord._CONFIG.replace(interface.__name__, legacy_plugin.__name__)
    monkeypatch.setattr(private_supervisord, "_CONFIG", older)
    async with host_engine(state_dir) as engine:
        assert FIRST_PLUGIN == engine.executor._link.plugin
        labels = {"swarmd.stopasgroup": "true"}
        assert "hello\n" == await engine.run_task("echo", "hello", labels=labels)


async def test_the_supervisord_that_runs_swarmd_is_used(
    engine: HostEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("SUPERVISOR_SERVER_URL", engine.url)
    with state_directory() as other:
        async with host_engine(other) as inside:
            task = host_task("sleep", "60")
            await inside.controller(task).prepare()
            assert not (other.supervisor / "supervisord.pid").exists()
    assert task.id in supervisorctl(engine.state_dir.supervisor, "status")


async def test_a_named_supervisord_is_used(engine: HostEngine) -> None:
    with state_directory() as other:
        address = engine.url.replace("unix://", "supervisor://")
        async with host_engine(other, address) as named:
            await named.start_task("true")
            assert not (other.supervisor / "supervisord.pid").exists()


@pytest.mark.parametrize("address", ["supervisor://host:9001", "supervisor:///" + "x" * 107])
async def test_an_address_that_is_none_is_refused(state_dir: StateDir, address: str) -> None:
    with pytest.raises(CannotBootError, match="engine address"):
        async with host_engine(state_dir, address):
            pass


async def test_a_long_state_directory_gets_a_short_socket(state_dir: StateDir) -> None:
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
    """A cgroup as systemd gives it to a unit with Delegate=yes, and we are in it."""
    mounted = parse_mounts(Path("/proc/mounts").read_text())
    v2 = next((one.path for one in mounted if one.version == V2), None)
    if v2 is None or os.getuid() != 0:
        pytest.skip("needs root and cgroups of version 2")
    here = v2 / parse_own(Path("/proc/self/cgroup").read_text())
    unit = v2 / f"{os.getpid()}.service"
    unit.mkdir()
    os.setxattr(unit, "trusted.delegate", b"1")
    (unit / "cgroup.procs").write_text(str(os.getpid()))
    try:
        yield unit
    finally:
        (here / "cgroup.procs").write_text(str(os.getpid()))
        for place, _, _ in os.walk(unit, topdown=False):
            Path(place).rmdir()


async def test_tasks_are_held_to_what_systemd_holds_the_unit_to(unit: Path) -> None:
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


async def test_supervisorctl_update_leaves_the_tasks_alone(engine: HostEngine) -> None:
    controller = await engine.start_task("sleep", "60")
    supervisorctl(engine.state_dir.supervisor, "update")
    assert is_alive(await task_pid(controller))


async def test_a_task_that_supervisorctl_stops_has_ended(engine: HostEngine) -> None:
    controller = await engine.start_task("sleep", "60")
    waiting = asyncio.create_task(wait_exit_error(controller))
    supervisorctl(engine.state_dir.supervisor, "stop", "web:*")
    assert 143 == (await waiting).code


async def test_a_task_that_supervisorctl_removed_is_gone(engine: HostEngine) -> None:
    controller = await engine.start_task("true")
    await controller.wait()
    supervisorctl(engine.state_dir.supervisor, "remove", "web")
    async with engine.client() as client:
        assert [] == (await client.changes("", 0, "")).programs


# What it costs


def test_the_plugin_brings_neither_protobuf_nor_grpc_into_supervisord() -> None:
    code = (
        "import sys, workers.agent.executors.supervisor.plugin.interface\n"
        "print([name for name in ('google.protobuf', 'grpc', 'asyncio') if name in sys.modules])"
    )
    said = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True, check=True)
    assert "[]" == said.stdout.strip()
