"""Updates must succeed if the object's version changes between the read and the write."""

import asyncio

import pytest

from swarmd import api
from swarmd.ctl.commands import ca, cluster
from swarmd.rpc.channel import dial_control
from tests.support.nodes.cluster import RealNode
from workers.web.cluster import Cluster
from workers.web.dashboard.actions import ACTIONS


@pytest.fixture(scope="module")
def node():
    with RealNode("--engine-addr=supervisor://") as node:
        node.run()
        yield node


def rewrite_after(node, read, change=lambda _: None):
    """Wrap a function that reads objects, so that it returns outdated versions."""

    async def read_and_rewrite(*args):
        result = await read(*args)
        for stale in result if isinstance(result, list) else [result]:
            await asyncio.to_thread(
                node.update_spec, type(stale).__name__.lower(), stale.id, change
            )
        return result

    return read_and_rewrite


def get_cluster(node):
    return node.call("ListClusters", api.ListClustersRequest()).clusters[0]


async def run_action(node, name, object_id, **body):
    async with await dial_control(node.socket) as channel:
        client = Cluster(channel)
        client.find = rewrite_after(node, client.find)
        await ACTIONS[name](client, object_id, body)


def test_cluster_update(node, monkeypatch):
    monkeypatch.setattr(cluster, "resolve", rewrite_after(node, cluster.resolve))
    result = node.ctl("cluster", "update", "--taskhistory=7")
    assert 0 == result.returncode, result.stderr
    assert 7 == get_cluster(node).spec.orchestration.task_history_retention_limit


def test_concurrent_spec_change_is_not_overwritten(node, monkeypatch):
    def change(spec):
        spec.orchestration.task_history_retention_limit = 9

    monkeypatch.setattr(cluster, "resolve", rewrite_after(node, cluster.resolve, change))
    assert "update out of sequence" in node.ctl("cluster", "update", "--taskhistory=8").stderr
    assert 9 == get_cluster(node).spec.orchestration.task_history_retention_limit


def test_join_token_rotation(node, monkeypatch):
    before = get_cluster(node).root_ca.join_tokens.worker
    monkeypatch.setattr(cluster, "list_all", rewrite_after(node, cluster.list_all))
    result = node.ctl("cluster", "join-token", "--rotate", "--quiet", "worker")
    assert before != result.stdout.strip() == get_cluster(node).root_ca.join_tokens.worker


async def test_dashboard_service_actions(node):
    service_id = node.create_service("sleep", "1000")
    request = api.GetServiceRequest(service_id=service_id)
    for action, replicas in (("scale", 2), ("stop", 0), ("start", 2)):
        await run_action(node, action, service_id, count=2)
        assert replicas == node.call("GetService", request).service.spec.replicated.replicas
    await run_action(node, "restart", service_id)
    assert 1 == node.call("GetService", request).service.spec.task.force_update


async def test_dashboard_drain(node):
    (manager,) = node.call("ListNodes", api.ListNodesRequest()).nodes
    await run_action(node, "drain", manager.id)
    (manager,) = node.call("ListNodes", api.ListNodesRequest()).nodes
    assert api.NodeSpec.Availability.DRAIN == manager.spec.availability


def test_ca_rotation(node, monkeypatch):
    monkeypatch.setattr(ca, "resolve", rewrite_after(node, ca.resolve))
    result = node.ctl("ca", "rotate", "--detach")
    assert 0 == result.returncode, result.stderr
    assert 1 == get_cluster(node).spec.ca_config.force_rotate
