"""Which networks a host is on: those of its tasks, and ingress once somebody publishes a port."""

from ipaddress import IPv4Address

from swarmd import api
from swarmd.api import networks
from swarmd.api.protos.discovery_pb2 import FoundNode, FoundService
from tests.support import builders
from workers.agent.networks.overlay import arp, wireguard
from workers.agent.networks.overlay.desired import (
    HostNetwork,
    desired_networks,
    mac,
    networks_in_use,
)
from workers.agent.networks.overlay.observed import parse_host_state

OTHERS = {
    "n1": FoundNode(id="n1", host="192.0.2.1", addresses={"front": "10.0.1.5"}),
    "n2": FoundNode(id="n2", host="192.0.2.2", addresses={"front": "10.0.1.6"}),
    "n3": FoundNode(id="n3", host="192.0.2.3", addresses={"back": "10.0.2.6"}),
}


def attached(name: str, address: str, **spec) -> api.NetworkAttachment:
    network = api.Network(id=name, spec={"annotations": {"name": name}, **spec})
    network.driver_state.name = networks.NODES
    network.driver_state.options["com.docker.network.driver.overlay.vxlanid_list"] = "4097"
    return api.NetworkAttachment(network=network, addresses=[address])


def task(image: str, address: str) -> api.Task:
    spec = api.TaskSpec(container=builders.container(image=image))
    service = builders.service(task_spec=spec)
    return builders.task(service, networks=[attached("front", address)])


def found(node: api.Node, *tasks: api.Task, services=()) -> dict[str, HostNetwork]:
    return desired_networks(node, tasks, OTHERS, services)


NODE = api.Node(id="n1", attachments=[attached("front", "10.0.1.5/24")])


def test_a_network_is_here_while_a_task_is_on_it():
    assert not found(NODE)
    (front,) = found(NODE, task("busybox", "10.0.1.7/24")).values()
    assert {"192.0.2.2"} == front.peers
    assert not front.task_addresses


def test_an_encrypted_one_leads_to_others_by_the_tunnel_alone():
    node, web = api.Node(), task("busybox", "10.0.1.7/24")
    node.CopyFrom(NODE)
    for one in (*node.attachments, *web.networks):
        one.network.spec.driver_config.options["encrypted"] = ""
    assert not found(node, web)["front"].peers, "n2 told of no key"
    able = {**OTHERS, "n2": FoundNode(wireguard_key="key")}
    able["n2"].MergeFrom(OTHERS["n2"])
    (front,) = desired_networks(node, [web], able, ()).values()
    assert ("wg-n1", {wireguard.address("n2")}) == (front.underlay, front.peers)
    assert {"front", wireguard.DEVICE_ID} == networks_in_use([web])


def test_the_address_of_a_host_process_is_the_hosts():
    (front,) = found(NODE, task("host", "10.0.1.7/24")).values()
    assert {"10.0.1.7"} == front.task_addresses


def test_ingress_is_here_once_a_service_publishes_a_port_by_it():
    node = api.Node(id="n1", attachments=[attached("in", "10.0.0.5/20", ingress=True)])
    assert not found(node)
    web = FoundService(id="s", networks=[FoundService.Network(id="in")])
    assert {"in"} == found(node, services=[web]).keys()


def test_a_bridge_is_known_by_its_nodes_address():
    assert "02:53:0a:00:01:05" == mac(IPv4Address("10.0.1.5").packed)


def test_an_announcement_asks_for_its_own_address():
    sent = arp.build_request("02:53:0a:00:01:05", "10.0.1.9", wanted="10.0.1.9")
    assert (42, b"\xff" * 6) == (len(sent), sent[:6])
    assert IPv4Address("10.0.1.9").packed == sent[28:32] == sent[38:42]


def test_devices_are_read_from_what_ip_says():
    link = {
        "ifname": "vx4097",
        "flags": ["UP"],
        "mtu": 1450,
        "master": "sw4097",
        "ifalias": "swarmd:n1:front",
        "linkinfo": {"info_kind": "vxlan", "info_data": {"id": 4097, "port": 4789}},
    }
    table = [
        {"mac": "00:00:00:00:00:00", "ifname": "vx4097", "dst": "192.0.2.2"},
        {"mac": "02:53:0a:00:01:06", "ifname": "vx4097", "dst": "192.0.2.3"},
    ]
    seen = parse_host_state([link, {}], table)
    assert {"vx4097": {"192.0.2.2"}} == seen.peers
    assert {"vx4097": {("02:53:0a:00:01:06", "192.0.2.3")}} == seen.learned
    assert (4097, 4789) == seen.devices["vx4097"].vxlan
    assert {"vx4097": "front"} == seen.owned_devices("n1")
