"""Tests for the advertised address and the validation of peer addresses."""

import pytest

from swarmd.config import NodeConfig
from tests.fakes.clock import FakeClock
from workers.manager.membership import addresses
from workers.manager.membership.addresses import (
    AdvertiseAddress,
    choose_host,
    configured_address,
    is_peer_address,
    listens_everywhere,
    replace_loopback,
)

LOOPBACK = "127.0.0.1"


def config(listen: str, advertise: str = "") -> NodeConfig:
    return NodeConfig(hostname="h", listen_remote_api=listen, advertise_remote_api=advertise)


@pytest.mark.parametrize(
    ("listen", "advertise", "expected"),
    [
        ("10.0.0.5:4242", "", "10.0.0.5:4242"),
        ("[fd00::5]:4242", "", "[fd00::5]:4242"),
        ("0.0.0.0:4242", "192.0.2.9", "192.0.2.9:4242"),
        ("0.0.0.0:4242", "192.0.2.9:7000", "192.0.2.9:7000"),
        ("0.0.0.0:4242", "[fd00::9]", "[fd00::9]:4242"),
        ("0.0.0.0:4242", "fd00::9", "[fd00::9]:4242"),
        ("0.0.0.0:4242", "m1.example.org", "m1.example.org:4242"),
    ],
)
def test_configured_address_is_advertised(listen, advertise, expected):
    assert expected == configured_address(config(listen, advertise), 4242)
    assert not listens_everywhere(config(listen, advertise))


@pytest.mark.parametrize("listen", ["0.0.0.0:4242", ":4242", "[::]:4242"])
def test_wildcard_listener_has_no_configured_address(listen):
    assert listens_everywhere(config(listen))
    assert not configured_address(config(listen), 4242)


@pytest.mark.parametrize(
    ("current", "sources", "default", "expected"),
    [
        ("", [], "10.0.0.1", "10.0.0.1"),
        ("", ["10.0.0.1"], "172.16.0.1", "10.0.0.1"),  # a VPN has the default route
        ("10.0.0.1", ["10.0.0.1", "10.1.0.1"], "10.1.0.1", "10.0.0.1"),
        ("10.0.0.1", ["10.0.0.9", "10.0.0.9"], "10.0.0.9", "10.0.0.9"),  # new DHCP lease
        ("10.0.0.1", ["", ""], "", "10.0.0.1"),  # the router is not up yet
        ("", [""], "", ""),
        ("", [LOOPBACK], "", LOOPBACK),  # all on one host
        (LOOPBACK, [LOOPBACK, "10.0.0.1"], "", "10.0.0.1"),  # a remote manager joined
        (LOOPBACK, [], "", ""),
    ],
)
def test_choose_host_prefers_route_to_peers(current, sources, default, expected):
    assert expected == choose_host(current, sources, default)


@pytest.mark.parametrize(
    ("address", "own", "expected"),
    [
        ("10.0.0.2:4242", "10.0.0.1:4242", True),
        ("m2:4242", "10.0.0.1:4242", True),
        ("127.0.0.1:4242", "10.0.0.1:4242", False),
        ("[::1]:4242", "", False),
        ("localhost:4242", "10.0.0.1:4242", False),
        ("127.0.0.1:4243", "127.0.0.1:4242", True),
        ("127.0.0.1:4242", "127.0.0.1:4242", False),
    ],
)
def test_own_and_loopback_addresses_are_not_peer_addresses(address, own, expected):
    assert expected == is_peer_address(address, own)


@pytest.mark.parametrize(
    ("announced", "caller", "expected"),
    [
        ("127.0.0.1:4242", "10.0.0.2:51000", "10.0.0.2:4242"),
        ("127.0.0.1:4242", "[fd00::2]:51000", "[fd00::2]:4242"),
        ("127.0.0.1:4242", "127.0.0.1:51000", "127.0.0.1:4242"),
        ("10.9.0.2:4242", "10.0.0.2:51000", "10.9.0.2:4242"),
        ("127.0.0.1:4242", "", "127.0.0.1:4242"),
    ],
)
def test_loopback_is_replaced_by_caller_host(announced, caller, expected):
    assert expected == replace_loopback(announced, caller)


async def test_last_address_is_kept_until_route_appears(monkeypatch):
    members = {"a": "10.0.0.1:4242", "b": "10.0.0.2:4242"}
    routes = {"10.0.0.2:4242": ""}
    monkeypatch.setattr(addresses, "default_route_host", lambda: "")
    monkeypatch.setattr(addresses, "source_host", routes.__getitem__)
    address = AdvertiseAddress(config("0.0.0.0:4242"), 4242, "a", lambda: members, FakeClock())
    assert "10.0.0.1:4242" == await address.refresh()
    routes["10.0.0.2:4242"] = "10.0.0.7"
    assert "10.0.0.7:4242" == await address.refresh() == address.text
