"""The plugins and helpers on which the end-to-end tests rely."""

import os
import shutil
import socket
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

import psutil
import pytest

from tests.fakes.running_node import is_alive
from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT

CONFTEST = """
from tests.conftest import pytest_addoption, pytest_configure
from tests.support.plugins import leftovers, shared_fixtures
leftovers.EXIT_SECONDS = shared_fixtures.READY_SECONDS = 0
"""
LEAKING = """
import pathlib, psutil, subprocess
from tests.support.nodes.cluster import wait
def test_clean():
    subprocess.run("true")
def test_leaks():
    subprocess.run("env -i setsid sleep 1000 >/dev/null 2>&1 & echo $! >pid", shell=True)
    process = psutil.Process(int(pathlib.Path("pid").read_text()))
    wait(lambda: process.cmdline() == ["sleep", "1000"], "sleep to start")
"""
SHARING = """
import pytest
from tests.support.nodes.cluster import RealNode
nodes = []
@pytest.fixture(scope="module")
def node():
    with RealNode() as node:
        node.run()
        nodes.append(node)
        yield node
def test_changes_nothing(node):
    assert len(nodes) == 1
def test_kills(node):
    assert len(nodes) == 1
    node.kill_all()
def test_fails(node):
    assert node.is_ready() and len(nodes) == 2
    node.create_service("true", replicas=0)
    raise ValueError("the cause")
def test_gets_a_new_node(node):
    assert len(nodes) == 3
@pytest.fixture
def broken():
    raise OSError("no such program")
def test_cannot_start(broken):
    pass
"""
RACING = """
import pytest, threading
@pytest.mark.parametrize("number", range(50))
def test_reads_too_late(number):
    (timer := threading.Timer(0.05, int)).start()
    assert timer.is_alive(), "lost the race"
"""
ISOLATED = """
import os, pathlib, socket
def test_uses_a_port_of_the_parent():
    socket.create_server(("127.0.0.1", {port})).close()
    pathlib.Path("/run/netns/{port}").touch()
    names = [os.readlink(f"/proc/self/ns/{{kind}}") for kind in ("net", "mnt", "ipc")]
    with open("summary", "a") as file:
        file.write("".join(name + os.linesep for name in names))
"""
HOST_WITH_NODE = """
for path in /var/lib /run; do mount -t tmpfs -o mode=755 tmpfs $path; done
cp -a /etc /run/etc; mount --bind /run/etc /etc
export HOME=$PWD/home XDG_STATE_HOME=$PWD/home/.local/state DOCKER_HOST=unix:///none
mkdir -p /etc/swarmd /var/lib/swarmd $XDG_STATE_HOME/swarmd
touch /run/swarmd.sock /etc/swarmd/supervisord.conf
echo invalid >/etc/swarmd/swarmd.toml
"$@"
find /var/lib $HOME -name new >>summary
"""
WITHOUT_NODE = """
import contextlib, os, pathlib, subprocess, sys
from swarmd.cli.supervisord import shipped_conf
from swarmd.state import locations
def test_finds_no_node():
    assert not locations.has_system_node()
    assert not os.path.exists(locations.personal().state_dir)
    assert not shipped_conf().is_relative_to("/etc")
    assert "DOCKER_HOST" not in os.environ
def test_command_finds_no_node():
    assert subprocess.run([sys.executable, "-Im", "swarmd", "status"]).returncode == 3
def test_writes():
    pathlib.Path("summary").touch()
    (pathlib.Path.home() / "new").touch()
    with contextlib.suppress(FileNotFoundError):
        os.makedirs("/var/lib/swarmd/new")
"""


def run_pytest(
    directory: Path, source: str, *options: str, wrapper: Sequence[str] = ()
) -> tuple[int, list[str]]:
    """Run the tests in `source`, and return the exit status and the summary of the failures."""
    (directory / "conftest.py").write_text(CONFTEST)
    (directory / "test_it.py").write_text(source)
    command = [sys.executable, "-m", "pytest", f"-opythonpath={ROOT}", "--failure-summary=summary"]
    status = subprocess.run([*wrapper, *command, *options], cwd=directory, check=False).returncode
    return status, (directory / "summary").read_text().splitlines()


@pytest.mark.parametrize("workers", ["0", "1"])
def test_leftover_process_fails_the_run_and_is_killed(tmp_path: Path, workers: str):
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as unrelated:
        status, summary = run_pytest(tmp_path, LEAKING, "-n", workers)
        assert unrelated.poll() is None
    pid = int((tmp_path / "pid").read_text())
    cause = f"    left process {pid} behind: sleep 1000"
    assert (1, ["ERROR in teardown of test_it.py::test_leaks", cause]) == (status, summary)
    wait(lambda: not is_alive(pid), "the process to exit")


def test_shared_node_is_rebuilt_and_failures_are_summarized(tmp_path: Path):
    _, summary = run_pytest(tmp_path, SHARING)
    assert [line for line in summary if not line.startswith("    at ")] == [
        "FAILED test_it.py::test_fails",
        "    ValueError: the cause",
        "ERROR in setup of test_it.py::test_cannot_start",
        "    OSError: no such program",
    ]


@pytest.mark.skipif(os.getuid() != 0, reason="namespaces require root")
def test_each_worker_has_its_own_namespaces(tmp_path: Path):
    with socket.create_server(("127.0.0.1", 0)) as listener:
        port = listener.getsockname()[1]
        status, names = run_pytest(tmp_path, ISOLATED.format(port=port), "-n2", "--dist=each")
    assert (0, 6) == (status, len(set(names)))
    assert not Path(f"/run/netns/{port}").exists()


@pytest.mark.skipif(os.getuid() != 0, reason="namespaces require root")
@pytest.mark.parametrize(
    "prefix", ["", "setpriv --bounding-set=-sys_admin"], ids=["mounts", "hook"]
)
def test_node_of_the_host_is_hidden_and_unchanged(tmp_path: Path, prefix: str):
    wrapper = ["unshare", "--mount", "sh", "-ec", HOST_WITH_NODE, "-", *prefix.split()]
    assert (0, []) == run_pytest(tmp_path, WITHOUT_NODE, wrapper=wrapper)


def test_teardown_kills_a_detached_process_without_markers():
    with RealNode() as node:
        if not node._cgroup:
            pytest.skip("requires root and cgroup v2")
        script = "setsid sleep 1000 >/dev/null 2>&1 & echo $!"
        pid = int(node._run_command(["env", "-i", "sh", "-c", script]).stdout)
    wait(lambda: not is_alive(pid), "the process to exit", 5)


def test_random_delays_expose_a_race(tmp_path: Path):
    status, summary = run_pytest(tmp_path, RACING, "--delay-seed=1", "-x")
    assert (1, "    AssertionError: lost the race") == (status, summary[1])


def test_helpers_wait_until_a_service_has_settled():
    with RealNode() as node:
        node.run()
        script = "trap 'sleep 1; exit' TERM; while :; do sleep 0.1; done"
        service = node.create_service("sh", "-c", script, replicas=2)
        before = node.settled()
        assert 2 == len(before)

        def change(spec):
            spec.task.container.env.append("VERSION=2")
            spec.update.monitor.FromMilliseconds(1)

        node.update_spec("service", service, change)
        after = node.running(service)
        assert 2 == len(after.keys() - before.keys())
        assert not any(map(is_alive, before.values()))

        node.remove_service(service)
        assert not any(map(is_alive, after.values()))

        node.create_service("/no/such/command")
        with pytest.raises(AssertionError, match=r"a settled cluster\n(task|service) "):
            node.settled(seconds=1)


@pytest.mark.skipif(not shutil.which("nginx"), reason="not installed: nginx")
@pytest.mark.parametrize("cause", ["crash", "teardown"])
def test_nginx_workers_exit_with_their_task(cause: str):
    """A worker's title replaces its environment, so the task's markers do not identify it."""
    with RealNode() as node:
        node.run()
        config = node.root / "nginx.conf"
        config.write_text(f"daemon off; pid {node.root}/nginx.pid; error_log stderr; events {{}}")
        service = node.create_service(shutil.which("nginx"), "-e", "stderr", "-c", str(config))
        (master,) = map(psutil.Process, node.settled(service).values())
        wait(lambda: any("worker" in " ".join(p.cmdline()) for p in master.children()), "a worker")
        (worker,) = master.children()
        master.kill() if cause == "crash" else node.kill_all()
        wait(lambda: not is_alive(worker.pid), "the worker to exit", 20)


def test_teardown_kills_children_that_start_during_it():
    with RealNode() as node:
        node.run()
        name = f"child-of-{node.root.name}"
        script = f"for i in $(seq 2000); do (exec -c -a {name} sleep 1000) & done; wait"

        def children():
            return [
                p for p in psutil.process_iter(["cmdline"]) if name in (p.info["cmdline"] or ())
            ]

        node.create_service("bash", "-c", script)
        wait(children, "the first child")
        node.kill_all()
        wait(lambda: not children(), "the children to exit", 5)
