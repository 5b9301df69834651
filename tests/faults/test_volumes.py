"""Failures of CSI plugins, managers, agents and nodes during volume operations."""

import contextlib
import os
import signal
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.api import times
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.csi_plugin import CsiPlugin

pytestmark = [
    pytest.mark.faults,
    pytest.mark.timeout(240),
    pytest.mark.skipif(os.getuid() != 0, reason="mounting volumes requires root"),
]
CLUSTER = api.Mount.Type.CLUSTER
DOWN = api.NodeStatus.State.DOWN
PREPARING, PENDING = api.TaskState.PREPARING, api.TaskState.PENDING


@pytest.fixture(scope="module")
def plugin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[CsiPlugin]:
    with CsiPlugin(tmp_path_factory.mktemp("csi")) as csi_plugin:
        yield csi_plugin


@pytest.fixture(scope="module")
def node(plugin: CsiPlugin) -> Iterator[RealNode]:
    with RealNode(plugin.option) as real_node:
        real_node.run()
        yield real_node


@pytest.fixture(autouse=True)
def _repair_plugin(plugin: CsiPlugin) -> Iterator[None]:
    """Keep a failed test from failing the following ones."""
    yield
    plugin.configure()
    if not plugin.is_running:
        plugin.start()


@pytest.fixture
def name(tmp_path: Path) -> str:
    """Provide a unique volume name."""
    return tmp_path.name


def create(node: RealNode, name: str, **fields: Any) -> str:
    mode = {"access_mode": {"mount": {}}, "driver": {"name": "dirs"}}
    spec = api.VolumeSpec(annotations={"name": name}, **{**mode, **fields})
    return str(node.call("CreateVolume", api.CreateVolumeRequest(spec=spec)).volume.id)


def create_service(node: RealNode, name: str, target: Path) -> str:
    """Create a long-running service that writes the file `here` to the volume."""
    mount = {"type": CLUSTER, "source": name, "target": str(target)}
    command = ("sh", "-c", f"touch {target}/here; exec sleep 1000")
    return node.create_service(*command, mounts=[mount])


def task_error(node: RealNode, service: str, state: int) -> str:
    """Return the error of the service's latest task in this state."""
    tasks = [task for task in node.tasks(service) if task.status.state == state]
    return tasks[-1].status.err if tasks else ""


def publish_states(node: RealNode, volume_id: str) -> dict[str, int]:
    volume = node.call("GetVolume", api.GetVolumeRequest(volume_id=volume_id)).volume
    return {status.node_id: status.state for status in volume.publish_status}


def test_plugin_outage_delays_only_new_tasks(
    plugin: CsiPlugin, node: RealNode, name: str, tmp_path: Path
) -> None:
    create(node, name), create(node, f"{name}-2")
    wait(lambda: plugin.attached_nodes(f"{name}-2") is not None, "both volumes")
    first = create_service(node, name, tmp_path / "a")
    running = node.wait_running(first, 1)
    plugin.configure(NodePublishVolume={"fails": "INTERNAL"})
    late = create_service(node, f"{name}-2", tmp_path / "b")
    wait(
        lambda: "refused NodePublishVolume: injected failure" in task_error(node, late, PREPARING),
        "the publish error",
    )
    plugin.kill()
    wait(lambda: "is unavailable at" in task_error(node, late, PREPARING), "the connection error")
    assert running.items() <= node.running().items()
    plugin.configure()
    plugin.start()
    node.wait_running(late, 1)
    assert running.items() <= node.running().items()
    node.remove_service(first), node.remove_service(late)


def test_restarted_manager_resumes_interrupted_calls(
    plugin: CsiPlugin, node: RealNode, name: str, tmp_path: Path
) -> None:
    plugin.configure(CreateVolume={"hangs": 3}, ControllerPublishVolume={"hangs": 3})
    with kill_manager_during(node, plugin, "CreateVolume"):
        create(node, name)
    with kill_manager_during(node, plugin, "ControllerPublishVolume"):
        service = create_service(node, name, tmp_path / "a")
    plugin.configure()
    node.wait_running(service, 1)
    assert ["here"] == plugin.attached_nodes(name)
    node.remove_service(service)


@contextlib.contextmanager
def kill_manager_during(node: RealNode, plugin: CsiPlugin, method: str) -> Iterator[None]:
    """Kill the manager once the block has triggered this plugin call, and wait for its restart."""
    before = plugin.calls.count(method)
    yield
    wait(lambda: plugin.calls.count(method) > before, method)
    manager = node.worker_pid("manager")
    os.kill(manager, signal.SIGKILL)
    node.wait_ready(without=manager)


def test_restarted_agent_unmounts_volume(
    plugin: CsiPlugin, node: RealNode, name: str, tmp_path: Path
) -> None:
    volume_id = create(node, name)
    service = create_service(node, name, tmp_path / "a")
    before = node.wait_running(service, 1)
    agent = node.worker_pid("agent")
    os.kill(agent, signal.SIGKILL)
    node.wait_ready(without=agent)
    assert before == node.running(service)
    node.remove_service(service)
    wait(lambda: [] == plugin.attached_nodes(name), "detached")
    wait(lambda: {} == publish_states(node, volume_id), "its status")
    assert not (node.state_dir / "csi/dirs/published" / volume_id).exists()


def test_force_removed_volume_is_unmounted_after_task_exits(
    plugin: CsiPlugin, node: RealNode, name: str, tmp_path: Path
) -> None:
    volume_id = create(node, name)
    service = create_service(node, name, tmp_path / "a")
    before = node.wait_running(service, 1)
    force = api.RemoveVolumeRequest(volume_id=volume_id, force=True)
    node.call("RemoveVolume", force)
    published = node.state_dir / "csi/dirs/published" / volume_id
    create(node, f"{name}-2")
    wait(lambda: plugin.attached_nodes(f"{name}-2") is not None, "a later volume")
    assert published.exists()
    assert before == node.running(service)
    node.remove_service(service)
    wait(lambda: not published.exists(), "unmounted")


def test_lost_node_keeps_volume_until_removed(
    plugin: CsiPlugin, node: RealNode, name: str, tmp_path: Path
) -> None:
    cluster = node.call("ListClusters", api.ListClustersRequest()).clusters[0]
    cluster.spec.dispatcher.heartbeat_period.CopyFrom(times.duration(1))
    node.call(
        "UpdateCluster",
        api.UpdateClusterRequest(
            cluster_id=cluster.id, cluster_version=cluster.meta.version, spec=cluster.spec
        ),
    )
    volume_id = create(node, name)
    manager = node.call("ListNodes", api.ListNodesRequest()).nodes[0]
    with (
        CsiPlugin(plugin.root.parent, "there", plugin.root) as second,
        join_worker(node, second) as worker,
    ):
        set_availability(node, manager.id, api.NodeSpec.Availability.DRAIN)
        service = create_service(node, name, tmp_path / "a")
        node.wait_running(service, 1)
        assert ["there"] == plugin.attached_nodes(name)
        set_availability(node, manager.id, api.NodeSpec.Availability.ACTIVE)
        (lost,) = publish_states(node, volume_id)
        worker.kill_all()
        wait(lambda: get_node(node, lost).status.state == DOWN, "DOWN")
        in_use = f"volume {name} is in use by another task"
        wait(lambda: in_use in task_error(node, service, PENDING), "the scheduling error")
        assert ["there"] == plugin.attached_nodes(name)
        node.call("RemoveNode", api.RemoveNodeRequest(node_id=lost, force=True))
        node.wait_running(service, 1)
        assert ["here"] == plugin.attached_nodes(name)
        assert [manager.id] == list(publish_states(node, volume_id))


def join_worker(node: RealNode, plugin: CsiPlugin) -> RealNode:
    """Join a worker and wait until it is ready."""
    cluster = node.call("ListClusters", api.ListClustersRequest()).clusters[0]
    token = cluster.root_ca.join_tokens.worker
    worker = RealNode(plugin.option, f"--join-addr={node.remote}", f"--join-token={token}")
    worker.run()
    return worker


def get_node(node: RealNode, node_id: str) -> api.Node:
    return node.call("GetNode", api.GetNodeRequest(node_id=node_id)).node


def set_availability(node: RealNode, node_id: str, availability: int) -> None:
    node.update_spec("node", node_id, lambda spec: setattr(spec, "availability", availability))
