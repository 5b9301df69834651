"""What a sandboxed host process can read and write."""

import os
import signal
import socket
import subprocess
import tempfile
from pathlib import Path

import psutil
import pytest

from swarmd.features.task_usage import read_tasks
from swarmd.state.state_dir import StateDir
from swarmd.system.sandbox import landlock
from tests.support.nodes.cluster import wait
from tests.support.nodes.exec_client import run_ctl
from tests.support.nodes.sandbox import PROBE, SECONDS, ctl, open_directory

USERS = pytest.mark.parametrize("user", ["nobody", "root"])
CONNECT = """/usr/bin/python3 -c '
import socket, sys
for path in sys.argv[1:]:
    print(socket.socket(socket.AF_UNIX).connect_ex(path) == 0)' "$@"
"""


@USERS
def test_system_is_read_only_and_homes_and_devices_are_hidden(create, area, user):
    shared = open_directory(area / "shared")
    os.mknod(area / "zero", 0o20666, os.makedev(1, 5))
    os.mkfifo(area / "fifo", 0o666)
    with (
        tempfile.NamedTemporaryFile(dir="/home") as home,
        tempfile.NamedTemporaryFile(dir="/tmp") as temporary,
        tempfile.NamedTemporaryFile(dir="/var/lib") as data,
    ):
        hidden = [file.name for file in (home, temporary, data)]
        for path in hidden:
            Path(path).chmod(0o666)
        expected = {
            **dict.fromkeys(["/", "/etc", "/usr", shared, shared / "file"], "r-"),
            **dict.fromkeys(["/proc/sys/kernel/core_pattern", "/sys/fs/cgroup"], "r-"),
            **dict.fromkeys([*hidden, "/root", "/dev/kmsg", area / "zero"], "--"),
            **dict.fromkeys(["/tmp", "/var/tmp", "/dev/shm"], "-w"),
            **dict.fromkeys(["/dev/null", "/dev/urandom", "/dev/ptmx"], "rw"),
        }
        flags = ("--sandbox", f"--user={user}")
        task = create(*flags, command=["sh", "-c", PROBE, "sh", *map(str, expected)])
        assert expected == dict(zip(expected, task.output().split(), strict=True))
        service = create(*flags)
        for exec_flags in ([], ["--user=root"], ["--one-off"]):
            assert expected == service.access(expected, exec_flags)
    # A read-only mount does not stop this, but Landlock does.
    assert "denied\n" == service.shell('(: <>"$1") 2>/dev/null || echo denied', area / "fifo")


@USERS
def test_task_sees_only_its_own_secrets_and_data(node, create, user):
    flags = (f"--user={user}", "--secret=token", "--data-directory")
    own = create("--sandbox", *flags)
    script = "touch $DATA_DIRECTORY/x; echo $CREDENTIALS_DIRECTORY/token $DATA_DIRECTORY/x"
    secret, data = own.shell(script).split()
    other = create(*flags)
    foreign = other.shell(script).split()
    state = StateDir(node.state_dir)
    hidden = [*foreign, state.node_key, state.volatile.root, f"/proc/{other.pid}/environ"]
    hidden += [f"/proc/1/root{path}" for path in foreign]
    expected = {secret: "r-", data: "rw", **dict.fromkeys(hidden, "--")}
    assert expected == own.access(expected)
    assert "rw" == other.access([data])[data]


def test_sockets_stay_hidden_after_their_server_restarts(node, create):
    service = create("--sandbox", f"--bind={node.state_dir.parent}:/tmp/node")
    assert service.pid
    manager = node.worker_pid("manager")
    os.kill(manager, signal.SIGKILL)
    node.wait_ready(without=manager)
    sockets = [*node.socket.parent.glob("*.sock"), StateDir(node.state_dir).own_supervisord_socket]
    assert {"True"} == set(create().shell(CONNECT, *sockets).split())
    bound = [Path("/tmp/node", path.relative_to(node.state_dir.parent)) for path in sockets]
    assert {"False"} == set(service.shell(CONNECT, *sockets, *bound).split())
    assert "" == service.shell('for p; do ls "$p" 2>/dev/null; done; true', *sockets)


def test_named_socket_is_reachable(create, area):
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(str(area / "db.sock"))
        server.listen()
        named = create("--sandbox", f"--read-only-path={area}")
        assert "True\n" == named.shell(CONNECT, area / "db.sock")
        assert f"{landlock.version() < 9}\n" == create("--sandbox").shell(CONNECT, area / "db.sock")


def test_directory_with_the_control_socket_cannot_be_added(node, create):
    error = create("--sandbox", f"--writable-path={node.socket.parent}").final_status().err
    assert f"{node.socket.parent} contains the node's sockets" in error


def test_later_mount_of_the_host_is_not_writable(create, area):
    late = area / "late"
    late.mkdir()
    subprocess.run(["mount", "--bind", "--make-shared", area, area], check=True)
    try:
        service = create("--sandbox")
        assert service.pid
        subprocess.run(["mount", "-t", "tmpfs", "none", late], check=True)
        (late / "file").touch()
        assert {late: "r-"} == service.access([late])
    finally:
        subprocess.run(["umount", "--lazy", area], check=True)


def test_copy_is_confined(node, create, area):
    shared, service = open_directory(area / "shared"), create("--sandbox")
    assert service.pid
    assert 0 == run_ctl(node, "cp", f"{shared}/file", f"{service.id}:/tmp/copy").returncode
    assert "content\n" == service.shell("cat /tmp/copy")
    assert 0 == run_ctl(node, "cp", f"{service.id}:/tmp/copy", f"{area}/back").returncode
    assert "content\n" == (area / "back").read_text()
    assert b"Read-only" in run_ctl(node, "cp", f"{area}/back", f"{service.id}:{shared}").stderr
    key = StateDir(node.state_dir).node_key
    assert b"No such file" in run_ctl(node, "cp", f"{service.id}:{key}", f"{area}/key").stderr


def test_only_the_setup_command_writes_to_the_artifact(create, area):
    app, shared = open_directory(area / "app"), open_directory(area / "shared")
    (app / "probe").write_text(PROBE)
    setup = f"sh probe . {shared} $HOME $CREDENTIALS_DIRECTORY/token > built"
    flags = ("--user=nobody", "--secret=token", f"--runtime-directory={area.name}")
    flags += (f"--writable-path=/run/{area.name}",)  # It does not exist during the setup.
    service = create("--sandbox", *flags, f"--artifact={app}", f"--artifact-setup={setup}")
    assert ["rw", "r-", "-w", "r-"] == service.shell("cat built").split()
    expected = {".": "r-", f"/run/{area.name}": "-w"}
    assert expected == service.access(expected)


def test_rotated_secret_reaches_the_running_task(node, create):
    run_ctl(node, "secret", "create", "rotating", "-", stdin=b"one")
    service = create("--sandbox", "--secret=rotating", "--reload-signal=CONT", "--user=nobody")
    pid = service.pid
    result = run_ctl(node, "secret", "update", "rotating", "-", stdin=b"two")
    assert 0 == result.returncode, result.stderr
    wait(lambda: service.shell("cat $CREDENTIALS_DIRECTORY/*") == "two", "the new secret", SECONDS)
    assert pid == service.pid


def test_error_for_a_hidden_program_names_the_fix(create, tmp_path):
    program = tmp_path / "run"
    program.write_text("#!/bin/sh\necho ran\n")
    program.chmod(0o755)
    assert "--read-only-path" in create("--sandbox", command=[str(program)]).final_status().err
    fixed = create("--sandbox", f"--read-only-path={tmp_path}", command=[str(program)])
    assert "ran\n" == fixed.output()


def test_update_and_rollback_switch_the_sandbox(node, create, area):
    service = create("--update-monitor=1ms", "--rollback-monitor=1ms")
    for command, access in (
        ("update --sandbox", "--"),
        ("update --no-sandbox", "-w"),
        ("rollback", "--"),
    ):
        ctl(node, "service", *command.split(), service.id)
        assert {area: access} == service.access([area])


def test_temporary_files_are_limited_and_count_as_memory(node, create):
    service = create("--sandbox", "--tmpfs=/run/scratch")
    sizes = service.shell("df -B1 --output=size /tmp /var/tmp /dev/shm /run/scratch").split()[1:]
    assert sum(map(int, sizes)) < psutil.virtual_memory().total / 4
    service.shell("for d in /tmp /var/tmp /dev/shm; do head -c 8M /dev/zero >$d/file; done")
    (usage,) = read_tasks((task, task.status) for task in node.tasks(service.id)).values()
    assert 24 << 20 < usage.resident_bytes < 32 << 20


def test_socket_directory_of_postgresql_is_private(create):
    directory = Path("/run/postgresql")
    if not directory.is_dir():
        pytest.skip("requires Debian's PostgreSQL")
    with tempfile.NamedTemporaryFile(dir=directory) as file:
        expected = {"/var/run/postgresql": "-w", file.name: "--"}
        assert expected == create("--sandbox", "--user=nobody").access(expected)
        expected = {"/var/run/postgresql": "r-", file.name: "r-"}
        assert expected == create("--sandbox", f"--read-only-path={directory}").access(expected)
