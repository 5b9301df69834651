"""The processes of a sandbox: their privileges, signals, exit codes and adoption."""

import os
import signal
from pathlib import Path

import psutil
import pytest

from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import wait
from tests.support.nodes.exec_client import run_ctl, spawn_ctl
from tests.support.nodes.sandbox import SECONDS, ctl, open_directory
from workers.agent.executors.supervisor.plugin.spawner import BURST_STARTS

LIST_PROCESSES = 'for p in /proc/[0-9]*; do read c <$p/comm && echo "$c"; done; true'


def namespace_members(pid):
    namespace = Path(f"/proc/{pid}/ns/pid").readlink()
    paths = {other: f"/proc/{other}/ns/pid" for other in psutil.pids()}
    return [other for other, path in paths.items() if link_target(path) == namespace]


def link_target(path):
    try:
        return Path(path).readlink()
    except OSError:
        return None


def test_other_processes_are_invisible(create):
    other, service = create(), create("--sandbox")
    assert ["cat", "sleep", "sh"] == service.shell(LIST_PROCESSES).split()
    assert "own\n" == service.shell("kill -0 $1 && echo other; kill -0 2 && echo own", other.pid)
    assert Path("/proc/self/ns/ipc").readlink() != Path(f"/proc/{service.pid}/ns/ipc").readlink()


@pytest.mark.parametrize(
    ("flags", "capabilities"),
    [([], 0x4FB), (["--user=nobody"], 0), (["--user=nobody", "--cap-add=NET_RAW"], 0x2000)],
)
def test_privileges_are_limited(create, flags, capabilities):
    service = create("--sandbox", *flags)
    for status in (service.shell("cat /proc/2/status"), service.shell("cat /proc/self/status")):
        assert f"CapEff:\t{capabilities:016x}\n" in status
        assert "NoNewPrivs:\t1\n" in status
    assert "denied\n" == service.shell("umount /home || echo denied")


@pytest.mark.parametrize(
    ("script", "code", "error"), [("exit 7", 7, "(7)"), ("kill -USR1 $$", 138, "(138): SIGUSR1")]
)
def test_exit_status_is_reported(node, create, script, code, error):
    status = create("--sandbox", command=["sh", "-c", script]).final_status()
    assert (code, f"task: non-zero exit {error}") == (status.container.exit_code, status.err)
    service = create("--sandbox")
    assert service.pid
    assert code == run_ctl(node, "exec", service.id, "sh", "-c", script).returncode


# The zygote forks the tasks that follow many others, unless their settings are large.
@pytest.mark.parametrize(("others", "padding"), [(0, 0), (BURST_STARTS, 0), (BURST_STARTS, 70_000)])
def test_stop_signal_ends_every_process(node, create, others, padding):
    for _ in range(others):
        create()
    flags = ("--sandbox", "--stop-grace-period=1h", f"--env=X={'x' * padding}")
    service = create(*flags, command=["sh", "-c", "setsid sleep 1000 & exec sleep 1000"])
    wait(lambda: len(namespace_members(service.pid)) == 3, "the background process", SECONDS)
    members = namespace_members(service.pid)
    assert os.getpid() in namespace_members(create(flags[-1]).pid)
    ctl(node, "service", "scale", f"{service.id}=0")
    wait(lambda: not any(map(psutil.pid_exists, members)), "the processes to exit", SECONDS)


def test_orphans_are_reaped(create):
    service = create("--sandbox")
    service.shell("(true &); true")
    wait(lambda: len(namespace_members(service.pid)) == 2, "the orphan to be reaped", SECONDS)


def test_forking_daemon_keeps_its_sandbox(create):
    service = create("--sandbox", "--wait-for-children", command=["sh", "-c", "sleep 1000 &"])
    assert service.pid
    wait(lambda: run_ctl(service.node, "exec", service.id, "true").returncode == 0, "exec", SECONDS)
    assert {"/etc": "r-"} == service.access(["/etc"])
    service.shell("(sleep 0.2; kill 3) >/dev/null 2>&1 &")
    assert "" == service.output()


@pytest.mark.parametrize(
    "flags",
    [
        "--sandbox",
        "--sandbox --user=root",
        "--user=nobody --read-only --private-tmp",
        "--user=nobody --hidden-path=/run",
        "--mount=type=tmpfs,target=/run",
    ],
)
def test_readiness_notification_works(create, flags):
    program = (
        "import os, socket, time; socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)"
        ".sendto(b'READY=1', os.environ['NOTIFY_SOCKET']); time.sleep(1000)"
    )
    service = create(*flags.split(), "--notify", command=["/usr/bin/python3", "-c", program])
    process = psutil.Process(service.pid)
    path = Path(process.environ()["NOTIFY_SOCKET"])
    assert path.is_socket()
    process.kill()
    service.final_status()
    assert not path.exists()


def test_health_check_and_exec_stay_confined_after_adoption(node, create, area):
    out = open_directory(area / "out")
    check = f"! touch {area}/escaped && kill -0 2 && cp /tmp/ready {out}/checked"
    service = create(
        *("--sandbox", f"--writable-path={out}", f"--health-cmd={check}"),
        *("--health-interval=100ms", "--health-retries=1000"),
        command=["sh", "-c", "touch /tmp/ready; exec sleep 1000"],
    )
    pid, agent = service.pid, node.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    node.wait_ready(without=agent)
    (out / "checked").unlink()
    wait((out / "checked").exists, "a health check", SECONDS)
    assert {area: "r-", out: "rw"} == service.access([area, out])
    assert pid == service.pid
    assert not (area / "escaped").exists()


def test_terminal_has_job_control(node, create):
    service = create("--sandbox", "--user=nobody")
    assert service.pid
    script = "echo one >/dev/stdout; echo two >/dev/tty"
    result = run_ctl(node, "exec", "-t", service.id, "sh", "-ic", script)
    assert (0, b"one\r\ntwo\r\n") == (result.returncode, result.stdout)


@pytest.mark.parametrize("flag", ["--sandbox", "--private-devices"])
def test_terminal_has_a_name(create, flag):
    script = 'echo "$(tty)" > "$(tty)"'
    assert "/dev/pts/0\r\n" == create(flag, "--user=nobody").shell(script, flags=["-t"])


def test_command_of_a_killed_client_is_stopped(node, create):
    service = create("--sandbox")
    before = namespace_members(service.pid)
    script = "trap '' HUP; sleep 1000 & echo ready; wait"
    with spawn_ctl(node, "exec", service.id, "sh", "-c", script) as client:
        assert b"ready\n" == client.stdout.readline()
        client.kill()
    wait(lambda: namespace_members(service.pid) == before, "the command to exit", SECONDS)


def test_sandbox_ends_with_supervisord(node, create):
    service = create("--sandbox")
    service.shell("sleep 1000", flags=["--detach"])
    members = namespace_members(service.pid)
    assert len(members) > 2
    psutil.Process(service.pid).parent().kill()
    wait(lambda: not any(map(is_alive, members)), "the processes to exit", SECONDS)
