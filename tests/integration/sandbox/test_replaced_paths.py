"""A sandbox keeps a path in /run that a server on the host creates again when it restarts."""

import os
import secrets
import shutil
import signal
from pathlib import Path

import pytest

from tests.support.nodes.cluster import wait
from tests.support.nodes.sandbox import SECONDS, ctl, open_directory


@pytest.fixture
def run(area):
    path = Path("/run", f"swarmd-test-{secrets.token_hex(4)}")
    yield path
    shutil.rmtree(path, ignore_errors=True)


def replace(directory):
    shutil.rmtree(directory)
    (open_directory(directory) / "new").touch()


def wait_replaced(service, directory):
    wait(lambda: "new" in service.shell('ls "$1"; true', directory), "the new directory", SECONDS)


@pytest.mark.parametrize(
    "flag",
    [
        "--read-only-path={0}",
        "--read-only-path={0}/redis.sock",
        "--writable-path=/var{0}",
        "--bind={0}:{0}",
    ],
)
def test_client_reaches_a_restarted_server(node, create, run, flag):
    if not shutil.which("redis-server"):
        pytest.skip("not installed: redis-server")
    path = run / "redis.sock"
    listen = ("--port", "0", "--unixsocket", str(path), "--unixsocketperm", "777")
    server = create(
        *("--sandbox", "--user=daemon", f"--runtime-directory={run.name}", "--notify"),
        command=["redis-server", *listen, "--save", "", "--supervised", "systemd"],
    )
    assert server.pid
    client = create("--sandbox", "--user=nobody", flag.format(run))
    pid = client.pid

    def is_reachable():
        return "PONG" in client.shell('redis-cli -s "$1" ping; true', path)

    assert is_reachable()
    for _ in range(2):
        ctl(node, "service", "scale", f"{server.id}=0")
        wait(lambda: not run.exists(), "the directory to be deleted", SECONDS)
        ctl(node, "service", "scale", "--detach", f"{server.id}=1")
        wait(is_reachable, "a connection to the new server", SECONDS)
    assert pid == client.pid


def test_adopted_task_gets_the_new_directory_read_only(node, create, run):
    service = create("--sandbox", f"--read-only-path={open_directory(run)}")
    pid, agent = service.pid, node.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    replace(run)
    node.wait_ready(without=agent)
    wait_replaced(service, run)
    assert "denied\n" == service.shell('chmod 0 "$1/file" || echo denied', run)
    assert pid == service.pid


def test_replacement_exposes_nothing_else(create, run):
    names = ("a-linked", "b-hiding", "c-missing", "d-plain")  # in the order of their mounts
    linked, hiding, missing, plain = (open_directory(run / name) for name in names)
    private = open_directory(run / "private")
    flags = [f"--read-only-path={run / name}" for name in names]
    service = create("--sandbox", f"--hidden-path={hiding}/file", *flags)
    assert service.pid

    shutil.rmtree(missing)
    shutil.rmtree(linked)
    linked.symlink_to(private)
    replace(hiding)
    replace(plain)
    wait_replaced(service, plain)

    expected = dict.fromkeys([linked / "file", private / "file", hiding / "file"], "--")
    assert expected == service.access(expected)
