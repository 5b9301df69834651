"""swarmctl exec and cp with host processes on a real node."""

import fcntl
import os
import pwd
import signal
import tempfile
import termios
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest

from swarmd.rules.lifecycle import one_off
from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import RealNode, wait
from tests.support.nodes.exec_client import run_ctl, spawn_ctl

USER = "nobody" if os.getuid() == 0 else pwd.getpwuid(os.getuid()).pw_name
SECONDS = 90
needs_root = pytest.mark.skipif(os.getuid() != 0, reason="switching users requires root")


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with RealNode() as node:
        node.run()
        assert 0 == run_ctl(node, "secret", "create", "token", "-", stdin=b"s3cret").returncode
        options = [f"--user={USER}", "--env=COLOR=red", "--workdir=/usr", "--ulimit=nofile=123"]
        for name, replicas in (("web", 2), ("idle", 0)):
            flags = [f"--name={name}", f"--replicas={replicas}", "--secret=token", *options]
            result = node.ctl("service", "create", *flags, "host", "sleep", "1000")
            assert 0 == result.returncode, result.stderr
        yield node


@pytest.fixture
def shared() -> Iterator[Path]:
    """Provide a directory that the task's user can write to."""
    with tempfile.TemporaryDirectory() as name:
        Path(name).chmod(0o777)
        yield Path(name)


def shell(node: RealNode, script: str, *options: str, target: str = "web") -> str:
    result = run_ctl(node, "exec", *options, target, "sh", "-c", script)
    assert 0 == result.returncode, result.stderr
    return result.stdout.decode()


def test_command_has_the_context_of_its_task(node):
    task = next(task for task in node.tasks() if task.slot == 2)
    script = "id -un; echo $COLOR; pwd; ulimit -n; cat $CREDENTIALS_DIRECTORY/token /proc/$$/cgroup"
    cgroups = Path(f"/proc/{task.status.container.pid}/cgroup").read_text()
    assert f"{USER}\nred\n/usr\n123\ns3cret{cgroups}" == shell(node, script, target="web.2")


def test_options_override_the_task(node):
    options = ("-u", str(os.getuid()), "-w", "/etc", "-e", "COLOR=a=b", "-e", "SWARM_SOCKET")
    output = shell(node, "id -u; pwd; echo $COLOR $SWARM_SOCKET", *options)
    assert f"{os.getuid()}\n/etc\na=b {node.socket}\n" == output


def test_streams_and_exit_code(node):
    data = Random(1).randbytes(3 << 20)
    script = "cat; echo warning >&2; exit 7"
    result = run_ctl(node, "exec", "-i", "web", "sh", "-c", script, stdin=data)
    assert (7, b"warning\n") == (result.returncode, result.stderr)
    assert data == result.stdout


@pytest.mark.parametrize(
    ("arguments", "code", "message"),
    [
        (["web", "no-such-program"], 127, b"cannot run no-such-program"),
        (["-w", "/missing", "web", "true"], 126, b"cannot enter /missing"),
        (["web", "sh", "-c", "kill -TERM $$"], 143, b""),
        (["idle", "true"], 1, b"swarmd exec --one-off idle"),
    ],
)
def test_failure(node, arguments, code, message):
    result = run_ctl(node, "exec", *arguments)
    assert code == result.returncode
    assert message in result.stderr


def test_terminal_is_resized_and_restored(node):
    ours, theirs = os.openpty()
    termios.tcsetwinsize(ours, (30, 100))
    before = termios.tcgetattr(theirs)
    script = 'stty size; until [ "$(stty size)" = "40 120" ]; do sleep 0.05; done; echo ok; cat'
    with spawn_ctl(
        node, "exec", "-it", "web", "sh", "-c", script, stdin=theirs, stdout=theirs
    ) as client:
        fcntl.fcntl(ours, fcntl.F_SETFL, os.O_NONBLOCK)
        screen = bytearray()

        def shows(text: bytes) -> bool:
            screen.extend(os.fdopen(ours, "rb", 0, closefd=False).read(4096) or b"")
            return text in screen

        wait(lambda: shows(b"30 100\r\n"), "the first size", SECONDS)
        termios.tcsetwinsize(ours, (40, 120))
        client.send_signal(signal.SIGWINCH)
        wait(lambda: shows(b"ok\r\n"), "the second size", SECONDS)
        os.write(ours, b"\x03")
        assert 128 + signal.SIGINT == client.wait(SECONDS)
    assert before == termios.tcgetattr(theirs)
    os.close(ours)
    os.close(theirs)


def test_command_is_stopped_if_a_client_that_does_not_read_is_killed(node):
    with spawn_ctl(
        node, "exec", "web", "sh", "-c", "trap '' HUP PIPE; echo $$; yes; sleep 1000"
    ) as client:
        pid = int(client.stdout.readline())
        client.kill()
    wait(lambda: not is_alive(pid), "the command to exit", SECONDS)


def test_command_ends_with_its_task(node):
    service_id = node.create_service("sleep", "1000")
    (task_id,) = node.wait_running(service_id, 1)
    script = "trap '' TERM; echo ready; sleep 1000"
    with spawn_ctl(node, "exec", task_id, "sh", "-c", script) as client:
        client.stdout.readline()
        node.remove_service(service_id)
        assert 128 + signal.SIGKILL == client.wait(SECONDS)


def test_detached_command_outlives_the_call(node, shared):
    shell(node, f"until [ -e {shared}/go ]; do sleep 0.05; done; touch {shared}/done", "-d")
    (shared / "go").touch()
    wait((shared / "done").exists, "the command to finish", SECONDS)


def test_one_off_task_has_secrets_and_ends_with_its_client(node):
    script = "echo $COLOR $(id -un) $(cat $CREDENTIALS_DIRECTORY/token); sleep 1000"
    with spawn_ctl(node, "exec", "--one-off", "idle", "sh", "-c", script) as client:
        assert f"red {USER} s3cret\n".encode() == client.stdout.readline()
        (task,) = filter(one_off.is_one_off, node.tasks())
        client.kill()
    wait(lambda: not any(map(one_off.is_one_off, node.tasks())), "the deletion", SECONDS)
    wait(lambda: task.id not in node.task_processes().values(), "the task to exit", SECONDS)


def test_copy_round_trip(node, shared, tmp_path):
    data = Random(2).randbytes(1 << 20)
    (tmp_path / "site/static").mkdir(parents=True)
    (tmp_path / "site/static/blob").write_bytes(data)
    (tmp_path / "site/link").symlink_to("static/blob")

    assert 0 == run_ctl(node, "cp", f"{tmp_path}/site", f"web:{shared}").returncode
    assert 0 == run_ctl(node, "cp", f"web.2:{shared}/site", f"{tmp_path}/copy").returncode

    assert USER == (shared / "site/static/blob").owner()
    assert data == (tmp_path / "copy/link").read_bytes()
    assert (tmp_path / "copy/link").is_symlink()


def test_second_copy_does_not_follow_a_link_from_the_first(node, shared, tmp_path):
    (tmp_path / "marker").mkdir()
    (shared / "out").symlink_to(tmp_path / "marker")
    first = run_ctl(node, "cp", f"web:{shared}/out", f"{tmp_path}/out")
    assert b"it is a link that may lead outside" in first.stderr

    (shared / "out").unlink()
    (shared / "out").write_text("x")
    assert 0 == run_ctl(node, "cp", f"web:{shared}/out", f"{tmp_path}/out").returncode
    assert ("x", []) == ((tmp_path / "out").read_text(), list((tmp_path / "marker").iterdir()))


def test_copy_has_the_permissions_of_the_task(node, shared, tmp_path):
    (shared / "private").touch(mode=0)
    (shared / "locked").mkdir(mode=0o555)
    (tmp_path / "large").write_bytes(bytes(16 << 20))
    for paths in (
        (f"web:{shared}/private", str(tmp_path)),
        (f"{tmp_path}/large", f"web:{shared}/locked"),
    ):
        result = run_ctl(node, "cp", *paths)
        assert 1 == result.returncode
        assert b"Permission denied" in result.stderr
    assert ["large"] == [path.name for path in tmp_path.iterdir()]


def test_journal_records_the_caller_but_no_variables(node):
    run_ctl(node, "exec", "-e", "PASSWORD=hunter2", "web", "echo", "for the\nrecord")
    user = pwd.getpwuid(os.getuid()).pw_name
    wait(lambda: "record" in node.ctl("explain", "web").stdout, "the entry", SECONDS)
    events = node.ctl("explain", "web").stdout
    assert f"by {user} on " in events
    assert r"echo 'for the\nrecord'" in events
    assert "hunter2" not in events


def test_exec_can_be_disabled_in_the_cluster(node):
    assert 0 == node.ctl("cluster", "update", "--exec", "disabled").returncode
    try:
        for arguments in (
            ["exec", "web", "id"],
            ["exec", "--one-off", "idle", "id"],
            ["cp", "web:/etc/passwd", "/missing/x"],
        ):
            assert b"disabled in this cluster" in run_ctl(node, *arguments).stderr
    finally:
        node.ctl("cluster", "update", "--exec", "enabled")


def test_exec_can_be_disabled_on_a_node():
    with RealNode("--exec=disabled") as node:
        node.run()
        service_id = node.create_service("sleep", "1000")
        node.wait_running(service_id, 1)
        result = run_ctl(node, "exec", service_id, "id")
    assert (1, b"") == (result.returncode, result.stdout)
    assert b"disabled on node" in result.stderr


@needs_root
def test_task_cannot_change_its_credentials_directory(node):
    script = "cd $CREDENTIALS_DIRECTORY; chmod 700 .; mkdir new; mv token moved; ls; cat token"
    assert "token\ns3cret" == shell(node, script)


@needs_root
@pytest.mark.parametrize(
    "options", [["-u", "root"], ["-u", "daemon"], ["-u", "nobody:0"], ["--one-off", "-u", "root"]]
)
def test_other_user_inherits_only_harmless_variables(node, shared, options):
    (shared / "env").write_text("#!/bin/sh\necho from the task")
    (shared / "env").chmod(0o755)
    paths = ("LD_LIBRARY_PATH", "PYTHONPATH", "BASH_ENV", "ANY_HOME", "LC_TIME", "TZ", "HOME")
    variables = [f"PATH={shared}:/usr/bin:/bin", "LANG=C", *(f"{name}={shared}" for name in paths)]
    service = node.create_service("sleep", "1000", user=USER, env=variables)
    node.wait_running(service, 1)
    assert b"from the task\n" == run_ctl(node, "exec", "-u", USER, service, "env").stdout
    output = run_ctl(node, "exec", *options, "-e", "PERL5LIB=/a", service, "env").stdout.decode()
    assert {"LANG=C", "PERL5LIB=/a"} <= set(output.split())
    assert str(shared) not in output
    node.remove_service(service)


@needs_root
def test_other_user_inherits_all_variables_of_a_root_task(node):
    service = node.create_service("sleep", "1000", env=["COLOR=red"])
    node.wait_running(service, 1)
    assert "red nobody\n" == shell(node, "echo $COLOR $USER", "-u", "nobody", target=service)
    node.remove_service(service)


@needs_root
def test_copy_as_root_does_not_follow_a_link_of_the_task(node, shared, tmp_path):
    (shared / "marker").mkdir()
    (shared / "marker/private").touch(0o600)
    (tmp_path / "file").touch()
    shell(node, f"ln -s marker {shared}/link")
    service = node.create_service("sleep", "1000", user=USER, dir=f"{shared}/link")
    node.wait_running(service, 1)
    for paths in (
        (f"{tmp_path}/file", f"web:{shared}/link"),
        (f"{tmp_path}/file", f"{service}:file"),
        (f"web:{shared}/link/private", f"{tmp_path}/copy"),
    ):
        result = run_ctl(node, "cp", "-u", "root", *paths)
        assert b"link that another user controls; specify the real path" in result.stderr
    assert ["private"] == [path.name for path in (shared / "marker").iterdir()]
    real = run_ctl(node, "cp", "-u", "root", f"{tmp_path}/file", f"web:{shared}/marker")
    assert 0 == real.returncode
    node.remove_service(service)
