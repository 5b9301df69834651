"""Run the daily commands of the manual on two nodes, with nginx and Redis."""

import json
import os
import shutil
import subprocess
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from tests.support.manual.doc_page import DocPage
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(600)
SECONDS = 120
PAGE = DocPage("server/commands.md")
COMMANDS = [
    *(
        line
        for heading in ("Check the programs", "Stop and start", "Restart", "Send a", "Reload a")
        for line in "".join(PAGE.blocks(heading)).splitlines()
    ),
    *DocPage("server/exits.md").blocks("Restart at a memory threshold")[0].splitlines(),
]
NGINX_CONF = """
daemon off;
pid nginx.pid;
error_log stderr;
events {}
http {
    access_log off;
    client_body_temp_path temp; proxy_temp_path temp; fastcgi_temp_path temp;
    uwsgi_temp_path temp; scgi_temp_path temp;
    server { listen 8080; return 200 VERSION; }
}
"""
# Sends requests until nginx returns the new version. A lost request raises an exception.
CLIENT = """
import sys, urllib.request
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
def get():
    return opener.open("http://127.0.0.1:8080", timeout=60).read()
print(get().decode(), flush=True)
sys.exit(not any(get() == b"two" for _ in range(1_000_000)))
"""


@pytest.fixture(scope="module")
def nodes() -> Iterator[tuple[NetNode, NetNode]]:
    if missing := [name for name in ("nginx", "redis-server") if shutil.which(name) is None]:
        pytest.skip(f"not installed: {', '.join(missing)}")
    with lan() as net, NetNode(net.host()) as manager, NetNode(net.host()) as worker:
        manager.run()
        worker.join(manager.address, manager.worker_token)
        manager.wait_state(worker.id, api.NodeStatus.State.READY, SECONDS)
        yield manager, worker


def shop(directory: Path) -> dict[str, Any]:
    """Return the stack of the page. The proxy runs on the worker node."""

    def service(*command: str, **deploy: Any) -> dict[str, Any]:
        deploy["update_config"] = {"monitor": "1ms"}
        return {"image": "host", "user": "root", "command": command, "deploy": deploy}

    nginx = (
        f"exec {shutil.which('nginx')} -e stderr -p {directory} -c $$CREDENTIALS_DIRECTORY/nginx"
    )
    proxy = service("sh", "-c", nginx, placement={"constraints": ["node.role==worker"]})
    web = service(sys.executable, "-um", "http.server", "800{{.Task.Slot}}", replicas=2)
    services = {
        "proxy": proxy | {"configs": ["nginx"], "depends_on": ["web"]},
        "web": web | {"depends_on": ["redis"]},
        "redis": service("redis-server", "--save", "", "--dir", str(directory)),
        "worker": service("sleep", "1000", replicas=3) | {"depends_on": ["redis"]},
    }
    return {"services": services, "configs": {"nginx": {"file": "nginx.conf"}}}


def run(node: NetNode, line: str) -> str:
    result = subprocess.run(
        ["sh", "-c", line],
        cwd=node.root,
        env=node.environment | {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}"},
        capture_output=True,
        text=True,
        timeout=SECONDS,
        check=False,
    )
    assert 0 == result.returncode, f"{line}: {result.stderr}"
    return result.stdout


def running(manager: NetNode) -> dict[str, str]:
    """Map each running replica's name to its task ID."""
    current = manager.running()
    tasks = [task for task in manager.tasks() if task.id in current]
    return {f"{task.service_annotations.name}.{task.slot}": task.id for task in tasks}


def has_changed(
    manager: NetNode, before: dict[str, str], affected: set[str], remaining: set[str]
) -> bool:
    """Return whether exactly the affected replicas changed, and the remaining ones are running."""
    after = running(manager)
    changed = {name for name in before | after if before.get(name) != after.get(name)}
    return (changed, set(after)) == (affected, remaining)


def wait_nginx(worker: NetNode) -> None:
    """Wait for a response, which shows that nginx has installed its signal handlers."""
    command = worker.host.enter(sys.executable, "-c", CLIENT.partition("sys.exit")[0])
    request = partial(subprocess.run, command, capture_output=True, check=False)
    wait(lambda: not request().returncode, "nginx", SECONDS)


def change_config_under_load(manager: NetNode, worker: NetNode, line: str) -> None:
    (manager.root / "nginx.conf").write_text(NGINX_CONF.replace("VERSION", "two"))
    command = worker.host.enter(sys.executable, "-c", CLIENT)
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as client:
        try:
            assert client.stdout is not None
            assert "one\n" == client.stdout.readline()
            run(manager, line)
            assert 0 == client.wait(SECONDS)
        finally:
            client.kill()


def test_documented_commands_work(nodes: tuple[NetNode, NetNode]):
    manager, worker = nodes
    (manager.root / "nginx.conf").write_text(NGINX_CONF.replace("VERSION", "one"))
    (manager.root / "shop.yml").write_text(json.dumps(shop(worker.root)))
    run(manager, "swarmctl stack deploy --detach=false -c shop.yml shop")
    everything = set(running(manager))
    workers = {f"shop_worker.{slot}" for slot in (1, 2, 3)}
    effects = {
        "swarmd stop worker": workers,
        "swarmd start worker": workers,
        "swarmd stop shop": everything,
        "swarmd start shop": everything,
        "swarmd restart web": {"shop_web.1", "shop_web.2"},
        "swarmd restart web.2": {"shop_web.2"},
        "swarmctl service restart --all-at-once shop_worker": workers,
        "swarmd restart shop": everything,
        "swarmctl service update --restart-memory 512m shop_worker": workers,
    }
    assert effects.keys() <= set(COMMANDS)
    for line in COMMANDS:
        before, affected = running(manager), effects.get(line, set())
        if " signal " in line:
            wait_nginx(worker)
        if line.startswith("swarmctl config update"):
            change_config_under_load(manager, worker, line)
        else:
            run(manager, line)
        remaining = everything - affected if " stop " in line else everything
        wait(partial(has_changed, manager, before, affected, remaining), line, SECONDS)


def test_replica_above_its_memory_threshold_is_replaced(nodes: tuple[NetNode, NetNode]):
    manager, _ = nodes
    script = "import time; data = b'x' * (80 << 20) * ({{.Task.Slot}} - 1); time.sleep(1000)"
    flags = ("--name", "leaky", "--replicas", "2", "--restart-memory", "60m", "-d")
    result = manager.ctl("service", "create", *flags, "host", sys.executable, "-c", script)
    service_id = result.stdout.strip()

    def states(slot: int) -> list[int]:
        return [task.status.state for task in manager.tasks(service_id) if task.slot == slot]

    wait(lambda: api.TaskState.SHUTDOWN in states(2), "the restart", SECONDS)
    wait(lambda: api.TaskState.RUNNING in states(2), "the replacement", SECONDS)
    assert [api.TaskState.RUNNING] == states(1)
