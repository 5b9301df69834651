"""The life of a held socket: how it is created, passed, repaired and closed."""

import contextlib
import os
import pwd
import shlex
import signal
import socket
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from swarmd.system.sandbox.sandbox_support import find_obstacle
from tests.integration.sockets.sites import FAST_CHECKS, IS_ROOT, START_FIRST
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(240)
as_root = pytest.mark.skipif(not IS_ROOT, reason="needs root")
# Responds with its release and the socket's index. It can delete the file when it is stopped.
SERVER = """import os, select, signal, socket
assert os.environ["LISTEN_PID"] == str(os.getpid())
listeners = [socket.socket(fileno=3 + n) for n in range(int(os.environ["LISTEN_FDS"]))]
def stop(*_):
    if "DELETE" in os.environ:
        os.unlink(listeners[0].getsockname())
    os._exit(0)
signal.signal(signal.SIGTERM, stop)
while True:
    for listener in select.select(listeners, [], [])[0]:
        listener.setblocking(False)
        try:
            with listener.accept()[0] as client:
                if client.recv(1):
                    client.send(f"{os.environ['V']} {listeners.index(listener)}".encode())
        except OSError:
            pass
"""


def serve(site, flags: str, code: int = 0, name: str = "web") -> str:
    command = shlex.join(["sh", "-c", 'exec /usr/bin/python3 -c "$0"', SERVER])
    return site.create(flags, command, code, name)


def connect(address) -> socket.socket:
    client = socket.socket(socket.AF_INET if isinstance(address, int) else socket.AF_UNIX)
    client.settimeout(60)
    try:
        client.connect(("127.0.0.1", address) if isinstance(address, int) else str(address))
        client.send(b"?")
    except OSError:
        client.close()
        raise
    return client


def ask(address) -> str:
    try:
        with connect(address) as client:
            return client.recv(100).decode()
    except (ConnectionError, FileNotFoundError):
        return "closed"


@pytest.mark.parametrize("confinement", ["", "--sandbox --user nobody --workdir /"])
def test_only_the_program_gets_the_sockets(site, confinement):
    if confinement and find_obstacle():
        pytest.skip("requires root and a kernel with sandboxes")
    path, port = site.directory / "new/dir/web.sock", free_port()
    alone = f'test -z "$LISTEN_FDS" && test ! -S /proc/self/fd/3 && test -S {path}'
    check = f"--health-cmd '{alone}' {FAST_CHECKS}"
    serve(site, f"--socket {path} --socket [::]:{port} {confinement} {check}")
    assert ["1 0", "1 1"] == [ask(path), ask(port)]
    assert 0 == site.node.ctl_process("exec", "web", "sh", "-c", alone).returncode
    user = pwd.getpwnam("nobody").pw_uid if confinement else os.getuid()
    assert (user, 0o660) == (path.stat().st_uid, stat.S_IMODE(path.stat().st_mode))
    site.ctl("service rm web")
    wait(lambda: not any(path.parent.iterdir()), "the file's removal", seconds=8)
    wait(lambda: ask(port) == "closed", "the port to close", seconds=8)


def test_client_waits_while_no_task_and_no_agent_runs(site):
    path = site.directory / "web.sock"
    serve(site, f"--socket {path}")
    assert "1 0" == ask(path)
    (pid,) = site.pids()
    os.kill(manager := site.node.worker_pid("manager"), signal.SIGSTOP)
    os.kill(pid, signal.SIGKILL)
    wait(lambda: pid not in site.node.task_processes(), "the exit")
    with connect(path) as client:
        os.kill(site.node.worker_pid("agent"), signal.SIGKILL)
        try:
            assert b"1 0" == client.recv(100)
        finally:
            with contextlib.suppress(ProcessLookupError):  # The parent kills a hung manager.
                os.kill(manager, signal.SIGCONT)
    site.node.settled()
    site.node.wait_ready()


def test_update_changes_the_address_and_survives_a_deleted_file(site):
    first, second = site.directory / "a.sock", site.directory / "b.sock"
    with socket.socket(socket.AF_UNIX) as stale:
        stale.bind(str(first))
    serve(site, f"--socket {first} -e DELETE=1 --replicas 2 {START_FIRST}")
    site.update("--env-add V=2 --socket-mode 600")
    site.node.settled()
    assert ("2 0", 0o600) == (ask(first), stat.S_IMODE(first.stat().st_mode))
    site.update(f"--socket {second} --update-order stop-first")
    assert "2 0" == ask(second)
    wait(lambda: not first.exists(), "the old socket's removal")


def test_address_in_use_is_reported(site):
    path, port, file = site.directory / "web.sock", free_port(), site.directory / "app.py"
    serve(site, f"--socket {path}")
    with socket.create_server(("127.0.0.1", port)), socket.socket(socket.AF_UNIX) as other:
        other.bind(f"{path}2")
        other.listen()
        for index, (address, error) in enumerate(
            {
                path: "service web has it",
                f"{path}2": "Address already in use; stop the program",
                f"127.0.0.1:{port}": "Address already in use; stop the program",
                file: "app.py exists and is not a socket",
            }.items()
        ):
            flags = f"--socket {address} --restart-condition none"
            assert f"socket {address}: {error}" in serve(site, flags, 1, f"other{index}")
    assert "1 0" == ask(path)


@as_root
def test_socket_keeps_its_runtime_directory(site):
    path = Path("/run", site.directory.name, "web.sock")
    serve(site, f"--socket {path} --runtime-directory {site.directory.name} --user nobody")
    assert "1 0" == ask(path)
    inode = path.stat().st_ino
    site.update("--env-add V=2 --update-monitor 100ms --socket-owner :www-data")
    assert ("2 0", inode, "www-data") == (ask(path), path.stat().st_ino, path.group())
    site.ctl("service rm web")
    wait(lambda: not path.parent.exists(), "the directory's removal")


@as_root
def test_socket_is_bound_through_proc_without_the_right_to_chroot(tmp_path):
    path = tmp_path / "run/web.sock"
    path.parent.mkdir()
    os.chown(tmp_path, 1234, 1234)
    code = """import socket, sys
from workers.agent.executors.supervisor.plugin.socket_file import SocketFile
SocketFile(listener := socket.socket(socket.AF_UNIX), sys.argv[1])
print(listener.getsockname())
"""
    command = ["setpriv", "--bounding-set=-sys_chroot", sys.executable, "-c", code]
    name = subprocess.check_output([*command, path], text=True).strip()
    assert Path(name).match("/proc/self/fd/*/web.sock")
    assert path.is_socket()


@as_root
def test_links_of_a_user_are_not_followed(site):
    home, private = site.directory / "home", site.directory / "private"
    for directory in (home, home / "run", private):
        directory.mkdir()
    os.chown(home, 1234, 1234)
    (home / "link").symlink_to(private)
    (home / "web.sock").symlink_to(private / "web.sock")
    for name, path, reason in (
        ("a", "link/web.sock", "another user controls"),
        ("b", "web.sock", "points to another user's directory"),
    ):
        flags = f"--socket {home / path} --restart-condition none"
        assert reason in serve(site, flags, 1, name)
    assert [] == list(private.iterdir())
    serve(site, f"--socket {home}/run/web.sock")
    assert "1 0" == ask(home / "run/web.sock")
    with connect(home / "run/web.sock") as client:
        assert f"{home}/run/web.sock" == client.getpeername()
