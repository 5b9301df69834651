"""Tests that spec fields take effect on real host processes."""

import asyncio
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from swarmd.api import times
from swarmd.state.state_dir import StateDir
from tests.fakes.running_node import is_alive
from tests.support.objects import builders
from tests.support.objects.log_lines import single_lines
from tests.support.servers.health_checks import next_verdict, wait_unhealthy
from tests.support.servers.host_engine import (
    HostEngine,
    eventually,
    host_task,
    state_directory,
    wait_exit_error,
)
from workers.agent.executors import Dependencies, MountedVolume
from workers.agent.executors.errors import ExecutorError, RejectedError
from workers.agent.executors.supervisor import system_locale
from workers.agent.executors.supervisor.controller import SupervisorController

pytestmark = pytest.mark.timeout(60)
as_root = pytest.mark.skipif(os.getuid() != 0, reason="needs root")


@pytest.fixture(scope="module")
def state_dir() -> Iterator[StateDir]:
    """Share one supervisord in this module. Each test reconnects to it like a new agent."""
    with state_directory() as directory:
        yield directory


# Process environment


async def test_environment_is_not_inherited(
    engine: HostEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    output = await engine.run_task("env", env=["A=b=c", "PATH=/bin:/usr/bin", "GONE", "USER"])
    names = {line.partition("=")[0] for line in output.splitlines()}
    own = {"A", "PATH", "HOME", "LOGNAME", "SWARMD_TASK_ID", "SWARMD_SUPERVISOR"}
    if os.geteuid() == 0:
        own.add("XDG_SESSION_CLASS")
    assert own.union(system_locale.current()) == names
    assert "A=b=c\n" in output


async def test_templates_are_expanded(engine: HostEngine) -> None:
    node = builders.node(id="n1")
    node.description.hostname = "host-a"
    await engine.executor.configure(node)
    template = "{{.Service.Name}}.{{.Task.Slot}}@{{.Node.Hostname}}"
    assert "web.1@host-a\n" == await engine.run_task("sh", "-c", "echo $X", env=[f"X={template}"])


async def test_working_directory(engine: HostEngine) -> None:
    assert "/usr/bin\n" == await engine.run_task("pwd", dir="/usr/bin")


async def test_umask(engine: HostEngine) -> None:
    assert "0022\n" == await engine.run_task("sh", "-c", "umask")
    assert "0027\n" == await engine.run_task("sh", "-c", "umask", labels={"swarmd.umask": "027"})


async def test_expected_exit_codes(engine: HostEngine) -> None:
    labels = {"swarmd.exitcodes": "2,3"}
    assert "" == await engine.run_task("sh", "-c", "exit 3", labels=labels)
    unexpected = await engine.start_task("true", labels=labels)
    assert "task: exit (0), which is not an expected exit code" == str(
        await wait_exit_error(unexpected)
    )


@as_root
async def test_user_and_groups(engine: HostEngine) -> None:
    script = "id -u; id -g; id -G"
    output = await engine.run_task("sh", "-c", script, user="nobody:daemon", groups=["mail"])
    uid, gid, groups = output.splitlines()
    assert ("65534", "1") == (uid, gid)
    assert "8" in groups.split()
    assert "0" not in groups.split()


async def test_unknown_user_is_rejected(engine: HostEngine) -> None:
    with pytest.raises(RejectedError, match="user: there is no user nosuchuser on this host"):
        await engine.prepare_task("true", user="nosuchuser")


async def test_ulimits_are_set(engine: HostEngine) -> None:
    limit = api.ContainerSpec.Ulimit(name="nofile", soft=64, hard=128)
    script = "ulimit -Sn; ulimit -Hn"
    assert "64\n128\n" == await engine.run_task("sh", "-c", script, ulimits=[limit])


async def test_task_has_its_own_session_and_empty_stdin(engine: HostEngine) -> None:
    script = "import os, sys; print(os.getsid(0) == os.getpid(), repr(sys.stdin.read()))"
    assert "True ''\n" == await engine.run_task("python3", "-c", script)


async def test_sigpipe_is_not_ignored(engine: HostEngine) -> None:
    assert "141\n" == await engine.run_task("bash", "-c", "yes | true; echo ${PIPESTATUS[0]}")


async def test_descriptors_are_not_inherited(engine: HostEngine) -> None:
    output = await engine.run_task("sh", "-c", "ls /proc/self/fd")
    assert ["0", "1", "2", "3"] == output.split()  # 3 is the directory that ls reads


@as_root
async def test_oom_score_adj(engine: HostEngine) -> None:
    output = await engine.run_task("cat", "/proc/self/oom_score_adj", oom_score_adj=500)
    assert "500\n" == output


async def test_no_new_privileges_is_set(engine: HostEngine) -> None:
    privileges = api.Privileges(no_new_privileges=True)
    output = await engine.run_task("grep", "NoNewPrivs", "/proc/self/status", privileges=privileges)
    assert ["NoNewPrivs:", "1"] == output.split()


# Limits

MEMORY_HOG = "x = []\nwhile True: x.append(bytearray(1 << 20))"


def limits(**fields: int) -> dict[str, api.ResourceRequirements]:
    return {"resources": api.ResourceRequirements(limits=api.Resources(**fields))}


@as_root
async def test_oom_kill_is_reported(engine: HostEngine) -> None:
    spec = limits(memory_bytes=32 << 20)
    error = await wait_exit_error(await engine.start_task("python3", "-c", MEMORY_HOG, spec=spec))
    expected = "task: non-zero exit (137): out of memory: it reached its memory limit"
    assert (137, expected) == (error.code, str(error))


@as_root
async def test_pids_limit_is_enforced(engine: HostEngine) -> None:
    script = (
        "import os, time\n"
        "try:\n"
        "    for count in range(100):\n"
        "        os.fork() or time.sleep(60)\n"
        "except OSError: print(count)"
    )
    assert "4\n" == await engine.run_task("python3", "-c", script, pidsLimit=5)


@as_root
async def test_cpu_limit_is_enforced(engine: HostEngine) -> None:
    script = (
        "import os, time; end = time.monotonic() + 1\n"
        "while time.monotonic() < end: pass\n"
        "print(sum(os.times()[:2]))"
    )
    output = await engine.run_task("python3", "-c", script, spec=limits(nano_cpus=200_000_000))
    assert float(output) < 0.5


# Volumes


def controller_with_volume(
    engine: HostEngine, volume: Path, target: Path, *command: str, readonly: bool = False
) -> SupervisorController:
    mount = api.Mount(type=api.Mount.CLUSTER, target=str(target), readonly=readonly)
    task = host_task(*command, mounts=[mount])
    volumes = Dependencies(volumes=[MountedVolume(str(volume))])
    return engine.executor.controller(task, volumes, engine.state_dir.tasks / task.id)


@as_root
async def test_volume_is_visible_only_to_the_task_and_its_checks(
    engine: HostEngine, tmp_path: Path
) -> None:
    (tmp_path / "volume").mkdir()
    (tmp_path / "volume" / "file").touch()
    target = tmp_path / "new" / "data"
    script = f"test -e {target}/file && ! touch {target}/other"
    check = health(["CMD-SHELL", script], interval=0.1, retries=1)
    controller = controller_with_volume(
        engine, tmp_path / "volume", target, "sh", "-c", f"{script} && exec sleep 60", readonly=True
    )
    controller._task.spec.container.healthcheck.CopyFrom(check)
    await controller.prepare()
    await controller.start()
    assert "healthy" == await next_verdict(controller)
    assert [] == list(target.iterdir())


@as_root
async def test_mount_rejects_user_controlled_symlinks(engine: HostEngine, tmp_path: Path) -> None:
    for name in ("volume", "protected", "home"):
        (tmp_path / name).mkdir()
    os.chown(tmp_path / "home", 65534, 65534)
    (tmp_path / "home" / "data").symlink_to(tmp_path / "protected")
    controller = controller_with_volume(
        engine, tmp_path / "volume", tmp_path / "home" / "data", "true"
    )
    await controller.prepare()
    with pytest.raises(
        ExecutorError, match=r"cannot mount .*: data is a symbolic link that another user"
    ):
        await controller.start()


@as_root
async def test_mount_follows_root_controlled_symlinks(engine: HostEngine, tmp_path: Path) -> None:
    """On modern hosts, /var/run is a symlink to /run."""
    (tmp_path / "file").touch()
    target = Path(f"/var/run/{engine.state_dir.root.name}-volume")
    try:
        controller = controller_with_volume(
            engine, tmp_path, target, "test", "-e", f"{target}/file"
        )
        await controller.prepare()
        await controller.start()
        await controller.wait()
    finally:
        target.rmdir()


# Health


def health(test: list[str], **seconds: float) -> api.HealthConfig:
    retries = int(seconds.pop("retries", 2))
    durations = {name: times.duration(value) for name, value in seconds.items()}
    return api.HealthConfig(test=test, retries=retries, **durations)


async def test_first_passing_check_is_healthy(engine: HostEngine, tmp_path: Path) -> None:
    check = health(["CMD", "test", "-e", str(tmp_path / "up")], interval=0.1, retries=1000)
    controller = await engine.start_task("sleep", "60", healthcheck=check)
    starting = asyncio.create_task(next_verdict(controller))
    marker = engine.state_dir.tasks / controller._task.id / "started"
    assert await eventually(marker.exists)
    assert not starting.done()
    (tmp_path / "up").touch()
    assert "healthy" == await starting


async def test_task_that_never_becomes_healthy_is_reported(engine: HostEngine) -> None:
    check = health(["CMD-SHELL", "echo no answer; exit 1"], interval=0.1)
    controller = await engine.start_task("sleep", "60", healthcheck=check)
    assert "unhealthy: 2 health checks failed in a row: no ans" in await next_verdict(controller)
    assert is_alive((await controller.container_status()).pid)


async def test_task_that_becomes_unhealthy_is_reported(engine: HostEngine, tmp_path: Path) -> None:
    (tmp_path / "up").touch()
    check = health(["CMD", "test", "-e", str(tmp_path / "up")], interval=0.1)
    controller = await engine.start_task("sleep", "60", healthcheck=check)
    waiting = asyncio.create_task(wait_unhealthy(controller))
    (tmp_path / "up").unlink()
    assert "unhealthy" in await waiting


async def test_health_check_timeout(engine: HostEngine) -> None:
    check = health(["CMD", "sleep", "60"], interval=0.1, timeout=0.2)
    controller = await engine.start_task("sleep", "60", healthcheck=check)
    assert "timed out after 0.2s" in await next_verdict(controller)


@as_root
async def test_health_check_has_the_same_user_and_limits(engine: HostEngine) -> None:
    script = (
        "id -u; ulimit -n; grep NoNewPrivs /proc/self/status;"
        " grep -c $SWARMD_TASK_ID /proc/self/cgroup"
    )
    controller = await engine.start_task(
        *("sh", "-c", f"{script}; exec sleep 60"),
        healthcheck=health(["CMD-SHELL", f"{script}; exit 1"], interval=0.1, retries=1),
        user="nobody",
        privileges=api.Privileges(no_new_privileges=True),
        ulimits=[api.ContainerSpec.Ulimit(name="nofile", soft=77)],
        spec=limits(memory_bytes=64 << 20),
    )
    error = await next_verdict(controller)
    await controller.shutdown()
    output = b"".join(
        [
            message.data
            async for message in single_lines(controller.logs(api.LogSubscriptionOptions()))
        ]
    )
    assert ["65534", "77", "NoNewPrivs:\t1"] == output.decode().splitlines()[:3]
    assert "0" != output.decode().splitlines()[3]
    assert error.endswith(output.decode().strip())


@as_root
async def test_health_check_children_are_killed_with_the_task(
    engine: HostEngine, tmp_path: Path
) -> None:
    file = tmp_path / "pid"
    daemon = f"setsid sh -c 'echo $$ >{file}; exec sleep 60' &"
    script = f"{daemon} while [ ! -s {file} ]; do sleep 0.01; done"
    check = health(["CMD-SHELL", script], interval=0.1, timeout=5)
    controller = await engine.start_task("sleep", "60", healthcheck=check)
    assert "healthy" == await next_verdict(controller)
    pid = int(file.read_text())
    assert is_alive(pid)
    await controller.shutdown()
    assert not is_alive(pid)


async def test_frequent_health_checks_all_pass(engine: HostEngine) -> None:
    check = health(["CMD", "true"], interval=0.001, retries=1)
    controllers = [await engine.start_task("sleep", "60", healthcheck=check) for _ in range(5)]
    waiting = [asyncio.create_task(wait_unhealthy(controller)) for controller in controllers]
    finished, _ = await asyncio.wait(waiting, timeout=1)
    assert set() == finished
    for waiter in waiting:
        waiter.cancel()


async def test_missing_health_check_command_is_reported(engine: HostEngine) -> None:
    check = health(["CMD", "no-such-check"], interval=0.1)
    controller = await engine.start_task("sleep", "60", healthcheck=check)
    assert "in a row: command: no-such-check is not found" in await next_verdict(controller)


# Output


@as_root
async def test_non_root_task_can_open_dev_stdout(engine: HostEngine) -> None:
    """Many servers are configured to log to /dev/stdout."""
    output = await engine.run_task(
        "sh", "-c", "echo x > /dev/stdout; echo y > /dev/stderr", user="nobody"
    )
    assert "x\n" == output


async def test_ulimit_error_names_the_limit(engine: HostEngine) -> None:
    limit = api.ContainerSpec.Ulimit(name="nofile", soft=-1)
    controller = await engine.prepare_task("true", ulimits=[limit])
    with pytest.raises(ExecutorError, match="cannot set ulimit nofile to -1"):
        await controller.start()


async def test_log_stream_filter(engine: HostEngine) -> None:
    controller = await engine.start_task("sh", "-c", "echo out; echo err >&2")
    await controller.wait()
    err = api.LogSubscriptionOptions(streams=[api.LogStream.LOG_STREAM_STDERR])
    messages = [message async for message in single_lines(controller.logs(err))]
    assert [b"err\n"] == [message.data for message in messages]
    assert [controller._task.id] == [message.context.task_id for message in messages]


async def test_follow_continues_until_exit(engine: HostEngine) -> None:
    controller = await engine.start_task("sh", "-c", "echo a; sleep 0.5; echo b; printf c")
    options = api.LogSubscriptionOptions(follow=True)
    assert [b"a\n", b"b\n", b"c"] == [m.data async for m in single_lines(controller.logs(options))]


async def test_logs_are_read_across_rotated_files(engine: HostEngine) -> None:
    driver = api.Driver(name="json-file", options={"max-size": "4k", "max-file": "3"})
    script = "for i in $(seq 3000); do echo $i; done"
    controller = await engine.start_task("sh", "-c", script, spec={"log_driver": driver})
    await controller.wait()
    files = sorted((engine.state_dir.tasks / controller._task.id).glob("stdout.log*"))
    files = [file for file in files if file.suffix != ".times"]
    assert 1 < len(files) <= 3
    tail = api.LogSubscriptionOptions(tail=-3)
    assert [b"2999\n", b"3000\n"] == [m.data async for m in single_lines(controller.logs(tail))]


async def test_log_driver_none_writes_no_files(engine: HostEngine) -> None:
    controller = await engine.start_task("echo", "a", spec={"log_driver": api.Driver(name="none")})
    await controller.wait()
    directory = engine.state_dir.tasks / controller._task.id
    assert ["started"] == [file.name for file in directory.iterdir()]


async def test_silent_task_has_no_output(engine: HostEngine) -> None:
    assert "" == await engine.run_task("true")
