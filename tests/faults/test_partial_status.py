"""A node that cannot see everything says so, and claims nothing about the rest."""

import json
import os
import signal

import pytest

from tests.fakes.running_node import freeze
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(240)]


@pytest.fixture
def nodes():
    """Provide a manager that runs `db`, and a worker that runs `web` and once ran `moved`."""
    with lan() as net, NetNode(net.host()) as manager, NetNode(net.host()) as worker:
        manager.run()
        worker.join(manager.address, manager.worker_token)
        for name, role in (("db", "manager"), ("web", "worker"), ("moved", "worker")):
            flags = [f"--name=shop_{name}", f"--constraint=node.role=={role}"]
            flags += ["--label=com.docker.stack.namespace=shop", "--update-monitor=100ms"]
            manager.ctl("service", "create", *flags, "host", "sleep", "999").check_returncode()
        moving = ("--constraint-rm=node.role==worker", "--constraint-add=node.role==manager")
        manager.ctl("service", "update", *moving, "shop_moved").check_returncode()
        wait(lambda: status(worker)[1].endswith(": 1 program running"), "the worker's report")
        yield net, manager, worker


def status(node, line=""):
    """Return the exit status and the first line."""
    result = node.swarmd("status", *line.split())
    return result.returncode, (result.stdout or result.stderr).splitlines()[0]


def test_worker_knows_only_its_own_programs(nodes):
    net, manager, worker = nodes
    assert status(worker, "--check") == (0, "No problems on this server: 1 program running")
    for line, expected in (("web", 0), ("web.1", 0), ("--check web", 4), ("--check shop", 4)):
        code, verdict = status(worker, line)
        assert (code, "partial view" in verdict) == (expected, True), line
    for name in ("moved", "db"):
        code, verdict = status(worker, name)
        assert (code, verdict.startswith(f"The state of {name} is unknown")) == (4, True)

    facts = json.loads(manager.swarmd("status", "--json").stdout)
    assert (facts["is_partial"], len(facts["programs"])) == (False, 3)
    local = {row["name"]: (row["running"], row["wanted"]) for row in facts["services"]}
    assert local == {"shop_db": (1, 1), "shop_moved": (1, 1)}

    with net.partition(worker.host):
        wait(lambda: status(worker, "web")[0] == 4, "the lost manager", 90)
        assert "no manager is reachable" in status(worker, "web")[1]
        assert "partial view" in status(worker)[1]


def test_states_without_an_agent_or_supervisord_are_not_healthy(nodes):
    _, manager, worker = nodes
    worker.swarmd("stop").check_returncode()
    code, verdict = status(manager, "web")
    assert (code, verdict.endswith("is not reporting. The states may be outdated")) == (4, True)
    assert (manager.ctl("status", "web").returncode, status(manager, "db")[0]) == (4, 0)
    code, verdict = status(worker, "--check shop_web")
    assert (code, verdict.startswith("swarmd is stopped"), "partial" in verdict) == (4, True, True)

    freeze(pid := int((manager.state_dir / "supervisor/supervisord.pid").read_text()))
    try:
        code, verdict = status(manager, "db")
    finally:
        os.kill(pid, signal.SIGCONT)
    assert (code, "does not respond" in verdict, "outdated" in verdict) == (4, True, True)
