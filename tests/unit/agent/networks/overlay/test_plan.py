"""The commands that bring a host's overlay devices to the desired state."""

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
VXLAN = Device(
    name="vx4097",
    kind="vxlan",
    alias="swarmd:n1:front1",
    mtu=1450,
    is_up=True,
    master="sw4097",
    vxlan=(4097, 4789),
)


def host_state(*devices: Device, peers: Sequence[str] = ("192.0.2.2",)) -> HostState:
    return HostState({device.name: device for device in devices}, {"vx4097": frozenset(peers)})


def make_plan(state: HostState, network: HostNetwork = FRONT, **options) -> plan.Plan:
    return plan.plan_network(network, state, node_id="n1", mtu=1450, **options)


def test_plan_is_empty_if_network_is_up_to_date():
    assert plan.Plan() == make_plan(host_state(BRIDGE, VXLAN))


def test_new_network_gets_bridge_addresses_and_peers():
    result = make_plan(HostState())
    assert result.links[0] == "link add name sw4097 type bridge"
    assert "address add 10.0.1.5/24 dev sw4097" in result.links
    assert "link add name vx4097 type vxlan id 4097 dstport 4789" in result.links
    assert ("fdb append 00:00:00:00:00:00 dev vx4097 dst 192.0.2.2",) == result.peers
    assert ("10.0.1.5", "10.0.1.9") == result.announcements


def test_subnet_overlapping_host_network_is_rejected():
    lan = Device("eth0", addresses=("10.0.0.7/16",))
    with pytest.raises(plan.DeviceConflictError, match=r"host subnet 10\.0\.0\.0/16 on eth0"):
        make_plan(host_state(lan))
    assert plan.Plan() == make_plan(host_state(lan, BRIDGE, VXLAN)), "an existing bridge is kept"


def test_missing_parts_are_restored_and_reported():
    result = make_plan(host_state(BRIDGE))
    assert ("VXLAN device vx4097",) == result.missing
    assert result.peers
    result = make_plan(host_state(replace(BRIDGE, addresses=("10.0.1.9/32",)), VXLAN))
    assert ("address 10.0.1.5/24",) == result.missing


def test_containers_are_reattached_to_recreated_bridge():
    veth = Device("veth1")
    result = make_plan(host_state(veth, replace(VXLAN, master="")), members={"veth1", "gone"})
    assert "link set dev veth1 master sw4097" in result.links
    assert not any("gone" in line for line in result.links)


def test_node_address_stays_first():
    """Docker Engine expects this order when it restarts."""
    result = make_plan(host_state(replace(BRIDGE, addresses=("10.0.1.9/32",)), VXLAN))
    additions = [line for line in result.links if line.startswith("address add")]
    assert ["address del 10.0.1.9/32 dev sw4097"] == [
        line for line in result.links if " del " in line
    ]
    assert ["10.0.1.5/24", "10.0.1.9/32"] == [line.split()[2] for line in additions]


def test_peer_address_change_updates_forwarding_entries():
    """Learned entries must be deleted too, or the kernel uses the old address for minutes."""
    learned = {("02:42:0a:00:01:07", "192.0.2.7"), ("02:42:0a:00:01:08", "192.0.2.2")}
    state = replace(host_state(BRIDGE, VXLAN, peers=["192.0.2.7"]), learned={"vx4097": learned})
    result = make_plan(state)
    assert ["del", "append"] == [line.split()[1] for line in result.peers]
    assert ("fdb del 02:42:0a:00:01:07 dev vx4097 dst 192.0.2.7",) == result.stale
    assert not result.links


def test_unused_task_address_is_removed():
    result = make_plan(host_state(BRIDGE, VXLAN), replace(FRONT, task_addresses=frozenset()))
    assert ("address del 10.0.1.9/32 dev sw4097",) == result.links


def test_wrong_vxlan_port_or_mtu_is_corrected():
    assert (
        "link del dev vx4097"
        in make_plan(host_state(BRIDGE, replace(VXLAN, vxlan=(4097, 1)))).links
    )
    assert ("link set dev sw4097 mtu 1450",) == make_plan(
        host_state(replace(BRIDGE, mtu=9), VXLAN)
    ).links


def test_encrypted_network_is_bound_to_tunnel():
    """An existing unbound device must be replaced, because it would send cleartext."""
    encrypted = replace(FRONT, underlay="wg-n1", peers=frozenset({"fe80::2"}))
    result = make_plan(host_state(BRIDGE, VXLAN, peers=()), encrypted)
    assert "link del dev vx4097" in result.links
    inner = wireguard.address("n1")
    assert f"id 4097 dstport 4789 local {inner} dev wg-n1" in "\n".join(result.links)
    assert ("fdb append 00:00:00:00:00:00 dev vx4097 dst fe80::2 via wg-n1",) == result.peers
    configured = host_state(BRIDGE, replace(VXLAN, underlay="wg-n1"), peers=["fe80::2"])
    assert plan.Plan() == make_plan(configured, encrypted)


def test_tunnel_is_removed_after_its_vxlan_devices():
    tunnel = Device("wg-n1", alias="swarmd:n1:wireguard")
    removed = plan.plan_removal(host_state(tunnel, BRIDGE, VXLAN), "n1", set())
    assert "link del dev wg-n1" == removed[-1]
    assert not plan.plan_removal(host_state(tunnel), "n1", {wireguard.DEVICE_ID})


@pytest.mark.parametrize("other", [{"kind": "dummy"}, {"alias": "swarmd:n2:front1"}])
def test_foreign_device_is_not_modified(other):
    with pytest.raises(plan.DeviceConflictError, match="sw4097"):
        make_plan(host_state(replace(BRIDGE, **other), VXLAN))


def test_only_own_unused_devices_are_removed():
    others = replace(BRIDGE, name="sw9", alias="swarmd:n2:x"), Device("eth0")
    state = host_state(BRIDGE, VXLAN, *others)
    assert ["link del dev sw4097", "link del dev vx4097"] == plan.plan_removal(state, "n1", set())
    assert not plan.plan_removal(state, "n1", {"front1"})


@pytest.mark.parametrize(
    ("underlay", "requested", "mtu"),
    [(1500, 0, 1450), (9000, 0, 8950), (0, 0, 1450), (65536, 0, 1450), (1500, 1300, 1300)],
)
def test_mtu_allows_for_vxlan_overhead(underlay, requested, mtu):
    assert mtu == plan.network_mtu(replace(FRONT, mtu=requested), underlay)


@pytest.mark.parametrize(
    ("underlay", "tunnel", "mtu"), [(1500, 1440, 1370), (9000, 8928, 8858), (1300, 1280, 1162)]
)
def test_mtu_allows_for_wireguard_overhead(underlay, tunnel, mtu):
    encrypted = replace(FRONT, underlay="wg-n1")
    assert (tunnel, mtu) == (plan.tunnel_mtu(underlay), plan.network_mtu(encrypted, underlay))
