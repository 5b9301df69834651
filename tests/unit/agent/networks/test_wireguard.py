"""Encrypted networks reach other nodes by one tunnel, and by nothing else."""

from dataclasses import replace
from ipaddress import IPv6Address

import pytest

from swarmd.api.protos.discovery_pb2 import FoundNode
from workers.agent.networks.overlay import wireguard
from workers.agent.networks.overlay.observed import Device
from workers.agent.networks.overlay.wireguard import Peer, Tunnel

OTHERS = {
    "n1": FoundNode(id="n1", host="192.0.2.1", addresses={"x": "10.0.1.5"}, wireguard_key="own"),
    "n2": FoundNode(id="n2", host="192.0.2.2", addresses={"x": "10.0.1.6"}, wireguard_key="k2"),
    "n3": FoundNode(id="n3", host="192.0.2.3", addresses={"y": "10.0.2.6"}, wireguard_key="k3"),
    "n4": FoundNode(id="n4", host="192.0.2.4", addresses={"x": "10.0.1.7"}),
}
THERE = wireguard.address("n2")
DUMP = "\n".join(
    [
        "secret\town\t4790\toff",
        f"k2\t(none)\t192.0.2.2:4790\t{THERE}/128\t1700000000\t1\t1\t25",
    ]
)


def tunnel() -> Tunnel:
    found = wireguard.desired_tunnel("n1", 4789, ["x"], OTHERS)
    assert found is not None
    return found


def test_it_leads_to_the_nodes_on_its_networks_that_have_a_key():
    assert frozenset({Peer("k2", "192.0.2.2", THERE)}) == tunnel().peers
    assert wireguard.desired_tunnel("n1", 4789, [], OTHERS) is None, "nobody needs it"


def test_no_packet_to_an_address_within_it_can_leave_by_another_device():
    assert IPv6Address(THERE).is_link_local
    assert THERE != tunnel().address


def test_a_device_is_named_after_its_node_as_the_kernel_allows():
    assert "wg-0123456789ab" == wireguard.device("0123456789abcdefghijklmno")


def test_a_new_device_gets_all_and_one_that_is_well_nothing():
    made = list(wireguard.link_commands(tunnel(), Device("wg-n1"), "swarmd:n1:wireguard", 1440))
    assert ["link", "link", "link", "address"] == [line.split()[0] for line in made]
    assert f"address replace {tunnel().address}/64 dev wg-n1 nodad" == made[-1], "after it is up"
    there = Device(
        "wg-n1",
        alias="swarmd:n1:wireguard",
        mtu=1440,
        is_up=True,
        link_local=[tunnel().address],
    )
    assert [] == list(wireguard.link_commands(tunnel(), there, there.alias, 1440))


def test_each_peer_may_send_from_its_own_address_alone():
    said = wireguard.render_config(tunnel(), "secret")
    assert f"PublicKey = k2\nAllowedIPs = {THERE}/128\nEndpoint = 192.0.2.2:4790\n" in said


@pytest.mark.parametrize("other", ["other-key", "k3", "192.0.2.9", "4791"])
def test_what_differs_is_set_anew(other):
    assert wireguard.is_configured(tunnel(), "secret", DUMP)
    assert not wireguard.is_configured(tunnel(), "secret", "")
    old = {"other-key": "secret", "k3": "k2", "192.0.2.9": "192.0.2.2", "4791": "\t4790\t"}[other]
    assert not wireguard.is_configured(tunnel(), "secret", DUMP.replace(old, other))


def test_a_peer_that_is_over_goes():
    alone = replace(tunnel(), peers=frozenset())
    assert not wireguard.is_configured(alone, "secret", DUMP)
    assert wireguard.is_configured(alone, "secret", DUMP.splitlines()[0])
