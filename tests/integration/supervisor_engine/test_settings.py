"""Host-process settings that mirror systemd's, checked on real processes."""

import asyncio
import os
import secrets
import shutil
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.servers.health_checks import next_verdict
from tests.support.servers.host_engine import (
    HostEngine,
    eventually,
    first_line,
    host_engine,
    host_task,
    task_pid,
    wait_exit_error,
)
from workers.agent.executors.errors import (
    AlreadyStartedError,
    ExecutorError,
    ExitError,
    InProgressError,
    RejectedError,
)
from workers.agent.executors.supervisor import private_supervisord
from workers.agent.executors.supervisor.messages import PluginInfo

pytestmark = pytest.mark.timeout(90)
as_root = pytest.mark.skipif(os.getuid() != 0, reason="needs root")
NOTIFY = {"swarmd.notify": "true"}
WAIT_FOR_CHILDREN = {"swarmd.wait-for-children": "true"}
NET_BIND_SERVICE, BPF = 1 << 10, 1 << 39
NOBODY = 65534


def needs(program: str) -> pytest.MarkDecorator:
    return pytest.mark.skipif(not shutil.which(program), reason=f"needs {program}")


async def capability_sets(engine: HostEngine, **fields: Any) -> dict[str, int]:
    output = await engine.run_task("grep", "^Cap", "/proc/self/status", **fields)
    return {line[3:6]: int(line[7:], 16) for line in output.splitlines()}


@pytest.fixture
def runtime_directory() -> Iterator[Path]:
    path = Path("/run") / f"swarmd-test-{secrets.token_hex(4)}"
    yield path
    shutil.rmtree(path, ignore_errors=True)


@as_root
async def test_capability_sets(engine: HostEngine) -> None:
    full = (await capability_sets(engine))["Bnd"]
    for user, add, drop, effective, bounding in [
        ("nobody", ["net_bind_service"], [], NET_BIND_SERVICE, full),
        ("nobody", ["CAP_NET_BIND_SERVICE"], ["ALL"], NET_BIND_SERVICE, NET_BIND_SERVICE),
        ("nobody", [], ["BPF"], 0, full & ~BPF),
        ("nobody", ["ALL"], ["CHOWN"], full & ~1, full & ~1),
        ("root", [], ["ALL"], 0, 0),
        ("root", [], ["CHOWN", "BPF"], full & ~1 & ~BPF, full & ~1 & ~BPF),
        ("root", ["NET_BIND_SERVICE"], ["ALL"], NET_BIND_SERVICE, NET_BIND_SERVICE),
    ]:
        for no_new_privileges in (False, True):
            privileges = api.Privileges(no_new_privileges=no_new_privileges)
            sets = await capability_sets(
                engine, user=user, capability_add=add, capability_drop=drop, privileges=privileges
            )
            assert (sets["Eff"], sets["Prm"], sets["Bnd"]) == (effective, effective, bounding)


@as_root
@needs("perl")
async def test_unprivileged_user_binds_a_low_port(engine: HostEngine) -> None:
    bind = 'IO::Socket::INET->new(LocalAddr => "127.0.0.80:981") or die; print "$<\\n"'
    command = ("perl", "-MIO::Socket::INET", "-e", bind)
    output = await engine.run_task(*command, user="nobody", capability_add=["NET_BIND_SERVICE"])
    assert int(output) == NOBODY


@as_root
async def test_health_check_has_the_same_restrictions(engine: HostEngine, tmp_path: Path) -> None:
    script = f"(nice; id -G; grep -E 'CapBnd|NoNewPrivs' /proc/self/status) >{tmp_path}/out"
    controller = await engine.start_task(
        *("sleep", "90"),
        healthcheck=api.HealthConfig(test=["CMD-SHELL", script], interval=times.duration(0.05)),
        groups=["4711"],
        capability_drop=["ALL"],
        privileges=api.Privileges(no_new_privileges=True),
        labels={"swarmd.nice": "19"},
    )
    assert "healthy" == await next_verdict(controller)
    nice, *_, group, _, bounding, _, no_new_privileges = (tmp_path / "out").read_text().split()
    assert (nice, group, int(bounding, 16), no_new_privileges) == ("19", "4711", 0, "1")


async def test_setting_that_the_plugin_lacks_is_rejected(engine: HostEngine) -> None:
    """Every usable plugin has all of today's settings, so this one stands for the next."""
    link = engine.executor._link
    link.plugin = PluginInfo("0.8.0", link.plugin.settings - {"nice"})
    with pytest.raises(RejectedError, match=r"^nice: .* 0\.8\.0.*stop --tasks"):
        await engine.prepare_task("true", labels={"swarmd.nice": "0"})


async def test_nice(engine: HostEngine) -> None:
    assert await engine.run_task("nice", labels={"swarmd.nice": "19"}) == "19\n"


async def test_oom_score_and_notify_socket_are_not_inherited(
    state_dir: StateDir, monkeypatch: pytest.MonkeyPatch
) -> None:
    if int(Path("/proc/self/oom_score_adj").read_text()) > 0:
        pytest.skip("this session may not be allowed to lower its OOM score")
    environment = private_supervisord.environment() | {
        "NOTIFY_SOCKET": str(state_dir.root / "notify")
    }
    monkeypatch.setattr(private_supervisord, "environment", lambda: environment)
    async with host_engine(state_dir) as engine:
        Path(f"/proc/{engine.pid}/oom_score_adj").write_text("300")
        script = "cat /proc/self/oom_score_adj; echo ${NOTIFY_SOCKET-unset}"
        assert await engine.run_task("sh", "-c", script) == "0\nunset\n"


@as_root
async def test_runtime_directory_lasts_until_its_last_task_exits(
    engine: HostEngine, runtime_directory: Path
) -> None:
    path = runtime_directory / "app"
    labels = {
        "swarmd.runtime-directory": f"{runtime_directory.name}/app",
        "swarmd.runtime-directory-mode": "2750",
    }
    command = ("sh", "-c", "touch pid && echo $RUNTIME_DIRECTORY; exec sleep 90")
    first = await engine.start_task(*command, user="nobody", dir=str(path), labels=labels)
    second = await engine.start_task(*command, user="nobody", dir=str(path), labels=labels)
    assert await first_line(first) == f"{path}\n".encode()
    assert (path.stat().st_uid, path.stat().st_mode & 0o7777) == (NOBODY, 0o2750)
    await first.shutdown()
    assert (path / "pid").exists()
    await second.shutdown()
    assert not path.exists()


@as_root
async def test_runtime_directory_spares_existing_files_and_link_targets(
    engine: HostEngine, runtime_directory: Path, tmp_path: Path
) -> None:
    runtime_directory.mkdir()
    (runtime_directory / "link").symlink_to(tmp_path)
    await engine.run_task("true", labels={"swarmd.runtime-directory": runtime_directory.name})
    for name in ("link", "link/below"):
        labels = {"swarmd.runtime-directory": f"{runtime_directory.name}/{name}"}
        with pytest.raises(ExecutorError, match=f"runtime directory {runtime_directory}/{name}"):
            await engine.start_task("true", user="nobody", labels=labels)
    assert (tmp_path.stat().st_uid, list(tmp_path.iterdir())) == (0, [])


@as_root
async def test_env_file_is_read_as_root_at_start(any_engine: HostEngine, tmp_path: Path) -> None:
    file = tmp_path / "env"
    file.touch(0o600)
    controller = await any_engine.prepare_task(
        *("printenv", "URL"),
        user="nobody",
        env=["URL=overridden"],
        labels={"swarmd.env-file": f"{file},-{tmp_path}/missing"},
    )
    file.write_text("URL=postgres://db/shop?a=$b&c=5\n")
    await controller.start()
    assert await first_line(controller) == b"postgres://db/shop?a=$b&c=5\n"


async def test_lease_is_checked_again_after_a_program_is_replaced(engine, tmp_path):
    file = tmp_path / "env"
    file.write_text("URL=old\n")
    task = host_task("printenv", "URL", labels={"swarmd.env-file": str(file)})
    task.service_annotations.labels["swarmd.node-loss"] = "at-most-one"
    controller = engine.controller(task)
    await controller.prepare()
    file.write_text("URL=new\n")
    with pytest.raises(InProgressError):
        await controller.start()
    assert await task_pid(controller) == 0
    await controller.start()
    assert await first_line(controller) == b"new\n"


@needs("redis-server")
async def test_redis_accepts_clients_once_started(engine: HostEngine) -> None:
    socket = str(engine.state_dir.root / "redis.sock")
    options = ("--supervised", "systemd", "--port", "0", "--save", "", "--unixsocket", socket)
    await engine.start_task("redis-server", *options, labels=NOTIFY)
    assert await engine.run_task("redis-cli", "-s", socket, "ping") == "PONG\n"


@needs("systemd-notify")
async def test_new_agent_keeps_waiting_for_readiness(state_dir: StateDir, tmp_path: Path) -> None:
    script = (
        "echo up; until [ -e go ]; do sleep 0.1; done;"
        " touch ready; systemd-notify --ready && touch acknowledged; exec sleep 90"
    )
    task = host_task("sh", "-c", script, dir=str(tmp_path), labels=NOTIFY)
    async with host_engine(state_dir) as engine:
        controller = engine.controller(task)
        await controller.prepare()
        starting = asyncio.create_task(controller.start())
        await first_line(controller)
        assert starting.cancel()
    async with host_engine(state_dir) as engine:
        (tmp_path / "go").touch()
        with pytest.raises(AlreadyStartedError):
            await engine.controller(task).start()
        assert (tmp_path / "ready").exists()
        assert await eventually((tmp_path / "acknowledged").exists, seconds=30)


async def test_task_that_never_becomes_ready_fails(engine: HostEngine) -> None:
    with pytest.raises(ExecutorError, match=r"READY=1 within the notify timeout \(1s\)"):
        await engine.start_task("sleep", "90", labels=NOTIFY | {"swarmd.notify-timeout": "1s"})
    with pytest.raises(ExecutorError, match="READY=1 before it exited"):
        await engine.start_task("true", labels=NOTIFY)
    with pytest.raises(ExitError, match=r"non-zero exit \(1\)"):
        await engine.start_task("false", labels=NOTIFY)


@as_root
async def test_other_users_cannot_report_readiness(engine: HostEngine, tmp_path: Path) -> None:
    script = "echo $NOTIFY_SOCKET; until [ -e go ]; do sleep 0.1; done"
    controller = await engine.prepare_task("sh", "-c", script, dir=str(tmp_path), labels=NOTIFY)
    starting = asyncio.create_task(controller.start())
    address = (await first_line(controller)).strip()
    send = (
        f"import os, socket; os.setuid({NOBODY});"
        f"socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM).sendto(b'READY=1', {address!r})"
    )
    await asyncio.to_thread(subprocess.run, [sys.executable, "-c", send], check=True)
    (tmp_path / "go").touch()
    with pytest.raises(ExecutorError, match="READY=1 before it exited"):
        await starting


async def test_task_waits_for_its_background_processes(engine: HostEngine, tmp_path: Path) -> None:
    script = "(while kill -0 $$; do sleep 0.1; done; touch done) & exit 3"
    controller = await engine.start_task(
        "sh", "-c", script, dir=str(tmp_path), labels=WAIT_FOR_CHILDREN
    )
    assert (await wait_exit_error(controller)).code == 3
    assert (tmp_path / "done").exists()


@pytest.mark.parametrize(("on_term", "grace"), [("exit", 90), (":", 2)])
async def test_forked_daemon_gets_the_stop_signal_once(
    engine: HostEngine, tmp_path: Path, on_term: str, grace: int
) -> None:
    (tmp_path / "daemon").write_text(
        f"trap 'echo TERM >>signals; {on_term}' TERM; echo $$; while :; do sleep 0.1; done"
    )
    task = host_task(
        *("setsid", "--fork", "sh", "daemon"),
        dir=str(tmp_path),
        labels=WAIT_FOR_CHILDREN,
        stop_grace_period=times.duration(grace),
    )
    controller = engine.controller(task)
    await controller.prepare()
    await controller.start()
    daemon = int(await first_line(controller))
    await engine.executor._link.wait(task.id, lambda status: status.pid == daemon)
    await controller.shutdown()
    assert (tmp_path / "signals").read_text() == "TERM\n"
    assert not is_alive(daemon)
    assert await task_pid(controller) == 0
