"""From what is on a host to what should be: what is missing is added, what is too much goes."""

from collections.abc import Sequence
from dataclasses import replace
from ipaddress import IPv4Interface

import pytest

from workers.agent.networks.overlay import plan, wireguard
from workers.agent.networks.overlay.desired import HostNetwork
from workers.agent.networks.overlay.observed import Device, HostState

FRONT = HostNetwork(
    id="front1",
    name="front",
    vxlan_id=4097,
    node_address=IPv4Interface("10.0.1.5/24"),
    task_addresses=frozenset({"10.0.1.9"}),
    peers=frozenset({"192.0.2.2"}),
)
BRIDGE = Device(
    name="sw4097",
    kind="bridge",
    alias="swarmd:n1:front1",
    mac="02:53:0a:00:01:05",
    mtu=1450,
    is_up=True,
    addresses=("10.0.1.5/24", "10.0.1.9/32"),
)
TUNNEL = Device(
    name="vx4097",
    kind="vxlan",
    alias="swarmd:n1:front1",
    mtu=1450,
    is_up=True,
    master="sw4097",
    vxlan=(4097, 4789),
)


def there(*devices: Device, peers: Sequence[str] = ("192.0.2.2",)) -> HostState:
    return HostState({one.name: one for one in devices}, {"vx4097": frozenset(peers)})


def planned(found: HostState, network: HostNetwork = FRONT, **given) -> plan.Plan:
    return plan.plan_network(network, found, node_id="n1", mtu=1450, **given)


def test_nothing_is_done_where_all_is_well():
    assert plan.Plan() == planned(there(BRIDGE, TUNNEL))


def test_a_new_network_gets_its_bridge_its_addresses_and_its_way_to_others():
    made = planned(HostState())
    assert made.links[0] == "link add name sw4097 type bridge"
    assert "address add 10.0.1.5/24 dev sw4097" in made.links
    assert "link add name vx4097 type vxlan id 4097 dstport 4789" in made.links
    assert ("fdb append 00:00:00:00:00:00 dev vx4097 dst 192.0.2.2",) == made.peers
    assert ("10.0.1.5", "10.0.1.9") == made.announcements


def test_a_host_does_not_lose_the_way_to_its_own_neighbours():
    lan = Device("eth0", addresses=("10.0.0.7/16",))
    with pytest.raises(plan.DeviceConflictError, match=r"this host is on 10\.0\.0\.0/16 by eth0"):
        planned(there(lan))
    assert plan.Plan() == planned(there(lan, BRIDGE, TUNNEL)), "what stands goes on"


def test_what_somebody_removed_is_put_back_and_named():
    made = planned(there(BRIDGE))
    assert ("VXLAN device vx4097",) == made.missing
    assert made.peers
    made = planned(there(replace(BRIDGE, addresses=("10.0.1.9/32",)), TUNNEL))
    assert ("address 10.0.1.5/24",) == made.missing


def test_a_bridge_that_was_removed_gets_its_containers_back():
    veth = Device("veth1")
    made = planned(there(veth, replace(TUNNEL, master="")), members={"veth1", "gone"})
    assert "link set dev veth1 master sw4097" in made.links
    assert not any("gone" in line for line in made.links)


def test_this_nodes_own_address_stays_the_first():
    """A Docker Engine that starts again looks for it there."""
    made = planned(there(replace(BRIDGE, addresses=("10.0.1.9/32",)), TUNNEL))
    adding = [line for line in made.links if line.startswith("address add")]
    assert ["address del 10.0.1.9/32 dev sw4097"] == [x for x in made.links if " del " in x]
    assert ["10.0.1.5/24", "10.0.1.9/32"] == [line.split()[2] for line in adding]


def test_a_peer_that_has_moved_is_reached_at_its_new_address():
    """What was learned of its tasks goes too: the kernel would send to the old one for minutes."""
    learned = {("02:42:0a:00:01:07", "192.0.2.7"), ("02:42:0a:00:01:08", "192.0.2.2")}
    found = replace(there(BRIDGE, TUNNEL, peers=["192.0.2.7"]), learned={"vx4097": learned})
    made = planned(found)
    assert ["del", "append"] == [line.split()[1] for line in made.peers]
    assert ("fdb del 02:42:0a:00:01:07 dev vx4097 dst 192.0.2.7",) == made.stale
    assert not made.links


def test_an_address_that_ended_goes():
    made = planned(there(BRIDGE, TUNNEL), replace(FRONT, task_addresses=frozenset()))
    assert ("address del 10.0.1.9/32 dev sw4097",) == made.links


def test_a_device_of_another_network_port_or_size_is_made_anew_or_set_right():
    assert "link del dev vx4097" in planned(there(BRIDGE, replace(TUNNEL, vxlan=(4097, 1)))).links
    assert ("link set dev sw4097 mtu 1450",) == planned(there(replace(BRIDGE, mtu=9), TUNNEL)).links


def test_an_encrypted_one_stands_on_the_tunnel_and_on_nothing_else():
    """A device that was there without it would send what nobody may read."""
    hidden = replace(FRONT, underlay="wg-n1", peers=frozenset({"fe80::2"}))
    made = planned(there(BRIDGE, TUNNEL, peers=()), hidden)
    assert "link del dev vx4097" in made.links
    inner = wireguard.address("n1")
    assert f"id 4097 dstport 4789 local {inner} dev wg-n1" in "\n".join(made.links)
    assert ("fdb append 00:00:00:00:00:00 dev vx4097 dst fe80::2 via wg-n1",) == made.peers
    stands = there(BRIDGE, replace(TUNNEL, underlay="wg-n1"), peers=["fe80::2"])
    assert plan.Plan() == planned(stands, hidden)


def test_a_tunnel_goes_after_the_devices_that_go_with_it():
    tunnel = Device("wg-n1", alias="swarmd:n1:wireguard")
    removed = plan.plan_removal(there(tunnel, BRIDGE, TUNNEL), "n1", set())
    assert "link del dev wg-n1" == removed[-1]
    assert not plan.plan_removal(there(tunnel), "n1", {wireguard.DEVICE_ID})


@pytest.mark.parametrize("other", [{"kind": "dummy"}, {"alias": "swarmd:n2:front1"}])
def test_somebody_elses_device_is_left_alone(other):
    with pytest.raises(plan.DeviceConflictError, match="sw4097"):
        planned(there(replace(BRIDGE, **other), TUNNEL))


def test_devices_of_networks_that_are_over_go_and_no_others():
    others = replace(BRIDGE, name="sw9", alias="swarmd:n2:x"), Device("eth0")
    found = there(BRIDGE, TUNNEL, *others)
    assert ["link del dev sw4097", "link del dev vx4097"] == plan.plan_removal(found, "n1", set())
    assert not plan.plan_removal(found, "n1", {"front1"})


@pytest.mark.parametrize(
    ("underlay", "asked", "size"),
    [(1500, 0, 1450), (9000, 0, 8950), (0, 0, 1450), (65536, 0, 1450), (1500, 1300, 1300)],
)
def test_packets_leave_room_for_vxlan(underlay, asked, size):
    assert size == plan.network_mtu(replace(FRONT, mtu=asked), underlay)


@pytest.mark.parametrize(
    ("underlay", "tunnel", "size"), [(1500, 1440, 1370), (9000, 8928, 8858), (1300, 1280, 1162)]
)
def test_packets_leave_room_for_what_encryption_adds(underlay, tunnel, size):
    hidden = replace(FRONT, underlay="wg-n1")
    assert (tunnel, size) == (plan.tunnel_mtu(underlay), plan.network_mtu(hidden, underlay))
