"""Configuration of the WireGuard tunnel for encrypted networks."""

from dataclasses import replace
from ipaddress import IPv6Address

import pytest

from tests.unit.agent.networks.overlays import NODES, tunnel
from workers.agent.networks.overlay import wireguard
from workers.agent.networks.overlay.observed import Device
from workers.agent.networks.overlay.wireguard import Peer

PEER_ADDRESS = wireguard.address("n2")
DUMP = "\n".join(
    [
        "secret\town\t4790\toff",
        f"k2\t(none)\t192.0.2.2:4790\t{PEER_ADDRESS}/128\t1700000000\t1\t1\t25",
    ]
)


def test_peers_are_nodes_with_shared_network_and_key():
    assert frozenset({Peer("k2", "192.0.2.2", PEER_ADDRESS)}) == tunnel().peers
    assert wireguard.desired_tunnel("n1", 4789, [], NODES) is None, "no encrypted networks"


def test_tunnel_addresses_are_link_local_and_distinct():
    assert IPv6Address(PEER_ADDRESS).is_link_local
    assert PEER_ADDRESS != tunnel().address


def test_device_name_is_truncated_to_kernel_limit():
    assert "wg-0123456789ab" == wireguard.device("0123456789abcdefghijklmno")


def test_link_commands_apply_only_missing_settings():
    commands = list(wireguard.link_commands(tunnel(), Device("wg-n1"), "swarmd:n1:wireguard", 1440))
    assert ["link", "link", "link", "address"] == [line.split()[0] for line in commands]
    assert f"address replace {tunnel().address}/64 dev wg-n1 nodad" == commands[-1], "must be last"
    device = Device(
        "wg-n1",
        alias="swarmd:n1:wireguard",
        mtu=1440,
        is_up=True,
        link_local=[tunnel().address],
    )
    assert [] == list(wireguard.link_commands(tunnel(), device, device.alias, 1440))


def test_peer_is_restricted_to_its_own_address():
    config = wireguard.render_config(tunnel(), "secret")
    assert f"PublicKey = k2\nAllowedIPs = {PEER_ADDRESS}/128\nEndpoint = 192.0.2.2:4790\n" in config


@pytest.mark.parametrize("other", ["other-key", "k3", "192.0.2.9", "4791"])
def test_changed_configuration_is_detected(other):
    assert wireguard.is_configured(tunnel(), "secret", DUMP)
    assert not wireguard.is_configured(tunnel(), "secret", "")
    old = {"other-key": "secret", "k3": "k2", "192.0.2.9": "192.0.2.2", "4791": "\t4790\t"}[other]
    assert not wireguard.is_configured(tunnel(), "secret", DUMP.replace(old, other))


def test_removed_peer_is_detected():
    without_peers = replace(tunnel(), peers=frozenset())
    assert not wireguard.is_configured(without_peers, "secret", DUMP)
    assert wireguard.is_configured(without_peers, "secret", DUMP.splitlines()[0])
