"""Validation of the values in node descriptions and task statuses."""

from random import Random

import pytest
from google.protobuf import json_format

from swarmd import api
from swarmd.api import networks, nodes
from swarmd.rules.networking import listening
from tests.support.faults.corruption import corrupt
from tests.support.objects import builders
from tests.unit.manager.dispatcher.agents import RUNNING, Cluster, assigned
from workers.manager.dispatcher.report_content import clean_description, clean_status

PLUGINS = {
    "Network": "overlay",
    "Volume": "vieux/sshfs:latest",
    nodes.QUORUM_PLUGIN: "etcd-3.4.23",
    networks.HOST_SUBNET: "192.168.1.0/24",
    networks.HOST_ROUTE: "10.8.0.0/16",
    networks.HOST_ADDRESS: "2001:db8::/64",
    networks.DATA_PATH: "2001:db8::7",
    networks.WIREGUARD: "A" * 43 + "=",
}


def description() -> api.NodeDescription:
    result = builders.node("Büro PC_1").description
    result.engine.labels["note"] = "two\nlines"
    result.resources.generic.add().named_resource_spec.kind = "gpu"
    result.tls_info.trust_root = b"\0\n"
    for kind, name in PLUGINS.items():
        result.engine.plugins.add(type=kind, name=name)
    return result


def status() -> api.TaskStatus:
    result = api.TaskStatus(state=RUNNING, err="line 1\nline 2", container={"exit_code": -1})
    result.timestamp.seconds = 1_700_000_000
    result.port_status.ports.add(protocol="SCTP", target_port=80, published_port=65_535)
    return result


def test_valid_reports_are_unchanged(caplog) -> None:
    for valid in (description(), api.NodeDescription()):
        assert valid == clean_description("n1", valid)
    for valid in (status(), api.TaskStatus()):
        assert valid == clean_status(valid, 5.0)
    assert [] == caplog.messages


async def test_node_with_an_invalid_hostname_gets_a_session(cluster: Cluster, caplog) -> None:
    agent = await cluster.agent()
    await agent.register(hostname="w\0\n" + "x" * 1000)
    assert "w\ufffd\ufffd" + "x" * 252 == cluster.node("n1").description.hostname
    assert "ignored invalid values in a node description" in caplog.messages


async def test_invalid_timestamp_is_replaced_by_the_managers_time(cluster: Cluster) -> None:
    agent, task = await cluster.agent(), assigned()
    await agent.register()
    await cluster.create("tasks", task)
    request = api.UpdateTaskStatusRequest(session_id=agent.session_id)
    request.updates.add(task_id=task.id, status={"state": RUNNING, "timestamp": {"seconds": 2**62}})
    await cluster.dispatcher.UpdateTaskStatus(request, agent.context)
    await cluster.wait(lambda: cluster.task(task).status.state == RUNNING)
    assert cluster.clock.now() == cluster.task(task).status.timestamp.seconds


@pytest.mark.parametrize("kind", list(PLUGINS)[3:])
@pytest.mark.parametrize("text", ["", "\0", "10.0.0.300", "::1%x", "10.0.0.0/8 }; flush ruleset"])
def test_invalid_address_or_key_is_dropped(kind: str, text: str) -> None:
    reported = description()
    reported.engine.plugins.add(type=kind, name=text)
    assert description() == clean_description("n1", reported)


@pytest.mark.parametrize("seed", range(100))
def test_cleaned_reports_can_be_parsed_and_displayed(seed: int) -> None:
    rng, reported, task_status = Random(seed), description(), status()
    for _ in range(30):
        corrupt(reported, rng)
        corrupt(task_status, rng)
    node = api.Node(description=clean_description("n1", reported))
    task_status = clean_status(task_status, 5.0)
    for name in ("applied_at", "applied_by"):  # the manager overwrites them
        task_status.ClearField(name)

    assert node.description == clean_description("n1", node.description)
    assert "\\u0000" not in json_format.MessageToJson(task_status)
    assert node.description.hostname.isprintable()
    assert min(node.description.resources.nano_cpus, node.description.resources.memory_bytes) >= 0
    assert all(port.published_port < 65_536 for port in task_status.port_status.ports)
    assert "" == nodes.why_too_old(nodes.etcd_version(node), [node])
    assert [] == list(listening.bind_warnings(api.ServiceSpec(), [node]))
