"""The desired and observed overlay state of a host."""

from ipaddress import IPv4Address

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FoundNode, FoundService
from tests.unit.agent.networks.overlays import NODE, attachment, task
from workers.agent.networks.overlay import arp, wireguard
from workers.agent.networks.overlay.desired import (
    HostNetwork,
    desired_networks,
    mac,
    networks_in_use,
)
from workers.agent.networks.overlay.observed import parse_host_state

NODES = {
    "n1": FoundNode(id="n1", host="192.0.2.1", addresses={"front": "10.0.1.5"}),
    "n2": FoundNode(id="n2", host="192.0.2.2", addresses={"front": "10.0.1.6"}),
    "n3": FoundNode(id="n3", host="192.0.2.3", addresses={"back": "10.0.2.6"}),
}


def networks_for(node: api.Node, *tasks: api.Task, services=()) -> dict[str, HostNetwork]:
    return desired_networks(node, tasks, NODES, services)


def test_network_is_needed_only_while_it_has_local_tasks():
    assert not networks_for(NODE)
    (front,) = networks_for(NODE, task("busybox", "10.0.1.7/24")).values()
    assert {"192.0.2.2"} == front.peers
    assert not front.task_addresses


def test_encrypted_network_reaches_peers_only_through_tunnel():
    node, web = api.Node(), task("busybox", "10.0.1.7/24")
    node.CopyFrom(NODE)
    for attached in (*node.attachments, *web.networks):
        attached.network.spec.driver_config.options["encrypted"] = ""
    assert not networks_for(node, web)["front"].peers, "n2 has no WireGuard key"
    with_key = {**NODES, "n2": FoundNode(wireguard_key="key")}
    with_key["n2"].MergeFrom(NODES["n2"])
    (front,) = desired_networks(node, [web], with_key, ()).values()
    assert ("wg-n1", {wireguard.address("n2")}) == (front.underlay, front.peers)
    assert {"front", wireguard.DEVICE_ID} == networks_in_use([web])


def test_host_process_address_is_assigned_to_host():
    (front,) = networks_for(NODE, task("host", "10.0.1.7/24")).values()
    assert {"10.0.1.7"} == front.task_addresses


def test_ingress_is_needed_once_service_publishes_port():
    node = api.Node(id="n1", attachments=[attachment("in", "10.0.0.5/20", ingress=True)])
    assert not networks_for(node)
    web = FoundService(id="s", networks=[FoundService.Network(id="in")])
    assert {"in"} == networks_for(node, services=[web]).keys()


def test_bridge_mac_is_derived_from_node_address():
    assert "02:53:0a:00:01:05" == mac(IPv4Address("10.0.1.5").packed)


def test_gratuitous_arp_targets_its_own_address():
    packet = arp.build_request("02:53:0a:00:01:05", "10.0.1.9", target="10.0.1.9")
    assert (42, b"\xff" * 6) == (len(packet), packet[:6])
    assert IPv4Address("10.0.1.9").packed == packet[28:32] == packet[38:42]


def test_parses_ip_and_bridge_output():
    link = {
        "ifname": "vx4097",
        "flags": ["UP"],
        "mtu": 1450,
        "master": "sw4097",
        "ifalias": "swarmd:n1:front",
        "linkinfo": {"info_kind": "vxlan", "info_data": {"id": 4097, "port": 4789}},
    }
    fdb = [
        {"mac": "00:00:00:00:00:00", "ifname": "vx4097", "dst": "192.0.2.2"},
        {"mac": "02:53:0a:00:01:06", "ifname": "vx4097", "dst": "192.0.2.3"},
    ]
    state = parse_host_state([link, {}], fdb)
    assert {"vx4097": {"192.0.2.2"}} == state.peers
    assert {"vx4097": {("02:53:0a:00:01:06", "192.0.2.3")}} == state.learned
    assert (4097, 4789) == state.devices["vx4097"].vxlan
    assert {"vx4097": "front"} == state.owned_devices("n1")
