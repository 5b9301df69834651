"""Builders for the overlay driver's inputs."""

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.discovery_pb2 import FoundNode
from tests.support.objects import builders
from workers.agent.networks.overlay import wireguard
from workers.agent.networks.overlay.wireguard import Tunnel

NODES = {
    "n1": FoundNode(id="n1", host="192.0.2.1", addresses={"x": "10.0.1.5"}, wireguard_key="own"),
    "n2": FoundNode(id="n2", host="192.0.2.2", addresses={"x": "10.0.1.6"}, wireguard_key="k2"),
    "n3": FoundNode(id="n3", host="192.0.2.3", addresses={"y": "10.0.2.6"}, wireguard_key="k3"),
    "n4": FoundNode(id="n4", host="192.0.2.4", addresses={"x": "10.0.1.7"}),
}


def tunnel() -> Tunnel:
    desired = wireguard.desired_tunnel("n1", 4789, ["x"], NODES)
    assert desired is not None
    return desired


def attachment(name: str, address: str, **spec) -> api.NetworkAttachment:
    network = api.Network(id=name, spec={"annotations": {"name": name}, **spec})
    network.driver_state.name = networks.NODES
    network.driver_state.options["com.docker.network.driver.overlay.vxlanid_list"] = "4097"
    return api.NetworkAttachment(network=network, addresses=[address])


def task(image: str, address: str) -> api.Task:
    spec = api.TaskSpec(container=builders.container(image=image))
    service = builders.service(task_spec=spec)
    return builders.task(service, networks=[attachment("front", address)])


NODE = api.Node(id="n1", attachments=[attachment("front", "10.0.1.5/24")])
