"""Programs whose main process keeps running, or keeps returning, although they do not work."""

import contextlib
import json
import os
import signal
import subprocess
import sys

import psutil
import pytest

from swarmd.state.state_dir import StateDir
from tests.interop.docker_hosts import DockerBackedNode, docker_host
from tests.interop.net_nodes import ctl
from tests.support.network.networks import lan
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.interop, pytest.mark.timeout(400)]

WRAPPER = "trap exit TERM; busybox httpd -f -p {} & sleep 999 & wait"
FILL = "trap exit TERM; cat /dev/zero >/tmp/file; sleep 999 & wait"
GROW = "import time; data = b'x' * (40 << 20); time.sleep(999)"
SERVICES = {
    "process": ("-p8001:8001", "host", "sh", "-c", WRAPPER.format(8001)),
    "container": ("-p8002:8002", "busybox", "sh", "-c", WRAPPER.format(8002)),
    "unused-port": ("-p8003:8003", "host", "sleep", "999"),
    "sandbox": ("--sandbox", "--mount=type=tmpfs,dst=/tmp,tmpfs-size=2m", "host", "sh", "-c", FILL),
    "tmpfs": ("--mount=type=tmpfs,dst=/tmp,tmpfs-size=2m", "busybox", "sh", "-c", FILL),
    "leak": ("--restart-memory=20M", "host", sys.executable, "-Sc", GROW),
    "recycles": ("--min-uptime=1s", "host", "sh", "-c", "printf '\\033[32mok\\033[0m\\n'; sleep 9"),
}
ALERTS = 'echo "$SWARMD_ALERT_SERVICE $SWARMD_ALERT_EVENT" >>{}'


@pytest.fixture
def node():
    with lan() as net, docker_host(net) as engine, DockerBackedNode(engine) as node:
        node.environment["DOCKER_SERVICE_PREFER_OFFLINE_IMAGE"] = "1"  # contact no registry
        node.run()
        yield node


def problems(node):
    programs = json.loads(node.ctl("status", "--json").stdout)["programs"]
    return {item["name"]: item["reason"] for item in programs if item["has_problem"]}


def servers(node):
    """Return the web servers behind the wrappers."""
    found = []
    for task in node.tasks():
        with contextlib.suppress(psutil.Error):
            pid = task.status.container.pid
            children = psutil.Process(pid).children() if pid else ()
            found += [child for child in children if "httpd" in child.cmdline()]
    return found


def test_silent_failures_are_problems_until_they_are_repaired(node):
    """The cases share a node, because each mostly waits."""
    log = node.root / "alerts"
    log.touch()
    ctl(node, "cluster", "update", f"--alert-command={ALERTS.format(log)}")
    for name, arguments in SERVICES.items():
        ctl(node, "service", "create", "-d", f"--name={name}", "--update-monitor=1s", *arguments)
    task_files = StateDir(node.state_dir).volatile.tasks
    wait(lambda: len(list(task_files.glob("*/opened-ports*"))) == 2, "the listeners")
    wrappers = {server.ppid() for server in servers(node)}
    for server in servers(node):
        server.kill()
    os.kill(node.worker_pid("agent"), signal.SIGKILL)

    expected = {"process", "container", "sandbox", "tmpfs", "leak"}
    wait(lambda: expected <= problems(node).keys(), "the problems", 120)
    found = problems(node)
    assert found.keys() == expected
    assert found["process"].startswith("not listening on port 8001")
    assert found["sandbox"].startswith("temporary directory /tmp is full")
    assert all(map(psutil.pid_exists, wrappers)), "nothing is restarted"
    assert node.swarmd("status", "--check").returncode == 4
    assert "it exceeded its memory threshold" in node.ctl("status", "leak").stdout
    screen = node.ctl("status", "recycles").stdout
    assert ("Exits" in screen, "exit 0" in screen, "| ok\n" in screen) == (True, True, True)
    alerted = {f"{name} service.down" for name in expected}
    wait(lambda: alerted <= set(log.read_text().splitlines()), "the alerts", 120)
    assert "recycles" not in log.read_text()

    ctl(node, "restart", "process")
    ctl(node, "restart", "container.1")
    ctl(node, "service", "update", "--restart-memory=200M", "leak")
    for task in node.tasks():
        if task.service_annotations.name in ("sandbox", "tmpfs"):
            os.truncate(f"/proc/{task.status.container.pid}/root/tmp/file", 0)
    wait(lambda: not problems(node), "the recovery", 60)


def test_replacement_that_never_listens_fails_its_command(node):
    """The first service keeps its old task. The second has none left, and is a problem."""
    (page := node.root / "site").mkdir()
    script = f"trap exit TERM; busybox httpd -f -h {page} -p $PORT & sleep 999 & wait"
    for order, port in (("start-first", 8001), ("stop-first", 8002)):
        flags = (f"--name={order}", f"--update-order={order}", f"-p{port}:80", "--auto-port")
        ctl(node, "service", "create", "--update-monitor=1s", *flags, "host", "sh", "-c", script)
    wait(lambda: all(task.status.listen_seconds for task in node.tasks()), "the listeners")
    before = set(servers(node))
    page.rmdir()
    commands = [
        (*node.argv("restart"), "stop-first"),
        (sys.executable, "-m", "swarmd.ctl", "service", "update", "--env-add=V=2", "start-first"),
    ]
    options = {"env": node.environment, "stderr": subprocess.PIPE, "text": True}
    for process in [subprocess.Popen(command, **options) for command in commands]:
        error = process.communicate()[1]
        assert (process.returncode, "not listening on port" in error) == (1, True), error
    assert problems(node)["stop-first"].startswith("not listening on port")
    (survivor,) = servers(node)
    assert survivor in before

    page.mkdir()
    ctl(node, "restart", "stop-first")
    assert "stop-first" not in problems(node)
