"""The restart circuit breaker and `swarmctl explain` on a real node."""

import itertools
import json
import os
import re
import signal

import pytest

from swarmd import api
from tests.support.nodes.cluster import RealNode, wait
from tests.support.objects import builders

NUMBERS = itertools.count(1)  # for unique service names
FAILING = r"failing: failed \d+ times: exit 3"


@pytest.fixture(scope="module")
def node():
    with RealNode() as running:
        running.run()
        yield running


def create(node: RealNode, name: str, *command: str, **task: object) -> str:
    policy = {"restart": builders.quick_restart(), **task}
    spec = api.TaskSpec(container=builders.container(command=command), **policy)
    service = builders.service(name, replicas=3, task_spec=spec)
    return node.call("CreateService", api.CreateServiceRequest(spec=service.spec)).service.id


def update(node: RealNode, service_id: str, *command: str) -> None:
    def change(spec: api.ServiceSpec) -> None:
        spec.task.container.command[:] = command

    node.update_spec("service", service_id, change)


def ctl_output(node: RealNode, *args: str) -> str:
    result = node.ctl(*args)
    assert 0 == result.returncode, result.stderr
    return result.stdout + result.stderr


def is_held(node: RealNode, name: str) -> bool:
    return bool(explain(node, name)["held"])


def test_tripped_breaker_is_reported_survives_restart_and_resets_on_update(node: RealNode):
    bad = f"bad{next(NUMBERS)}"
    service_id = create(node, bad, "sh", "-c", "exit 3")
    wait(lambda: is_held(node, bad), "held")
    for args in (
        ("service", "ls"),
        ("service", "ps", bad),
        ("service", "inspect", bad),
        ("explain", bad),
    ):
        assert re.search(FAILING, ctl_output(node, *args)), args
    status = json.loads(node.swarmd("status", "--json").stdout)
    assert any(line.startswith(f"{bad} is held") for line in status["node"]["held"])

    manager = node.worker_pid("manager")
    os.kill(manager, signal.SIGKILL)
    node.wait_ready(without=manager)
    assert is_held(node, bad)
    events = [entry["what"] for entry in explain(node, bad)["journal"]["entries"]]
    assert {"created", "placed", "restarted", "held"} <= set(events)

    update(node, service_id, "sleep", "1000")
    assert 3 == len(node.wait_running(service_id, 3))
    assert not is_held(node, bad)
    entries = explain(node, bad)["journal"]["entries"]
    assert "the service was updated" in [entry.get("why") for entry in entries]
    node.remove_service(service_id)


def test_resume_resets_breaker(node: RealNode):
    bad = f"bad{next(NUMBERS)}"
    service_id = create(node, bad, "sh", "-c", "exit 4")
    wait(lambda: is_held(node, bad), "held")
    assert f"{bad}: resumed" in ctl_output(node, "service", "resume", bad)
    node.remove_service(service_id)


def test_explain_lists_failed_filters_per_node(node: RealNode):
    placement = api.Placement(constraints=["node.labels.zone==x"])
    resources = api.ResourceRequirements(reservations=api.Resources(nano_cpus=64 * 10**9))
    name = f"impossible{next(NUMBERS)}"
    service_id = create(node, name, "sleep", "9", placement=placement, resources=resources)

    def is_pending() -> bool:
        return "waiting" in explain(node, name)["explanation"]

    wait(is_pending, "pending")
    text = ctl_output(node, "explain", f"{name}.1")
    assert "node.labels.zone==x (is not set)" in text
    assert "needs 64 CPU" in text
    (group,) = explain(node, name)["explanation"]["waiting"]
    (verdict,) = group["nodes"]
    failed_filters = {check["filter"] for check in verdict["filters"] if not check.get("passes")}
    assert {"constraint", "resources"} == failed_filters
    assert 3 == group["alike"]
    (node_group,) = explain(node, "self")["explanation"]["waiting"]
    assert 3 == node_group["alike"]
    node.remove_service(service_id)


def test_explain_rejects_unknown_name(node: RealNode):
    result = node.ctl("explain", "nothing")
    assert (1, "Error: program nothing not found") == (
        result.returncode,
        result.stderr.strip(),
    )


def explain(node: RealNode, name: str) -> dict:
    return json.loads(node.ctl("explain", name, "--format", "json", "--last", "200").stdout)
