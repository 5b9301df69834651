"""What a manager tells others of where it is, and what it believes of them."""

import pytest

from swarmd.config import NodeConfig
from tests.fakes.clock import FakeClock
from workers.manager import addresses
from workers.manager.addresses import (
    AdvertiseAddress,
    choose_host,
    configured_address,
    is_peer_address,
    listen_address,
    listens_everywhere,
    replace_loopback,
)

LOOPBACK = "127.0.0.1"


def config(listen: str, advertise: str = "") -> NodeConfig:
    return NodeConfig(hostname="h", listen_remote_api=listen, advertise_remote_api=advertise)


@pytest.mark.parametrize(
    ("listen", "advertise", "told"),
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
def test_an_address_that_was_given_is_told(listen, advertise, told):
    assert told == configured_address(config(listen, advertise), 4242)
    assert not listens_everywhere(config(listen, advertise))


@pytest.mark.parametrize(
    ("listen", "advertise", "opened"),
    [
        ("0.0.0.0:4242", "[fd00::9]:4242", "[::]:4242"),
        ("0.0.0.0:4242", "fd00::9", "[::]:4242"),
        ("0.0.0.0:4242", "10.0.0.5:4242", "0.0.0.0:4242"),
        ("10.0.0.5:4242", "[fd00::9]:4242", "10.0.0.5:4242"),
    ],
)
def test_who_is_found_at_an_ipv6_address_listens_there(listen, advertise, opened):
    assert opened == listen_address(config(listen, advertise))


@pytest.mark.parametrize("listen", ["0.0.0.0:4242", ":4242", "[::]:4242"])
def test_of_a_port_on_every_address_nothing_is_said(listen):
    assert listens_everywhere(config(listen))
    assert not configured_address(config(listen), 4242)


@pytest.mark.parametrize(
    ("current", "towards", "default", "told"),
    [
        ("", [], "10.0.0.1", "10.0.0.1"),
        ("", ["10.0.0.1"], "172.16.0.1", "10.0.0.1"),  # a VPN has the default route
        ("10.0.0.1", ["10.0.0.1", "10.1.0.1"], "10.1.0.1", "10.0.0.1"),
        ("10.0.0.1", ["10.0.0.9", "10.0.0.9"], "10.0.0.9", "10.0.0.9"),  # DHCP gave another one
        ("10.0.0.1", ["", ""], "", "10.0.0.1"),  # the router is not up yet
        ("", [""], "", ""),
        ("", [LOOPBACK], "", LOOPBACK),  # all on one host
        (LOOPBACK, [LOOPBACK, "10.0.0.1"], "", "10.0.0.1"),  # no longer
        (LOOPBACK, [], "", ""),
    ],
)
def test_others_are_told_the_address_by_which_they_are_reached(current, towards, default, told):
    assert told == choose_host(current, towards, default)


@pytest.mark.parametrize(
    ("address", "own", "believed"),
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
def test_what_leads_a_manager_to_itself_is_no_other_ones_address(address, own, believed):
    assert believed == is_peer_address(address, own)


@pytest.mark.parametrize(
    ("told", "caller", "found"),
    [
        ("127.0.0.1:4242", "10.0.0.2:51000", "10.0.0.2:4242"),
        ("127.0.0.1:4242", "[fd00::2]:51000", "[fd00::2]:4242"),
        ("127.0.0.1:4242", "127.0.0.1:51000", "127.0.0.1:4242"),
        ("10.9.0.2:4242", "10.0.0.2:51000", "10.9.0.2:4242"),
        ("127.0.0.1:4242", "", "127.0.0.1:4242"),
    ],
)
def test_who_says_that_it_is_at_loopback_is_where_it_calls_from(told, caller, found):
    assert found == replace_loopback(told, caller)


async def test_a_manager_looks_again_and_keeps_what_others_knew_before(monkeypatch):
    book = {"a": "10.0.0.1:4242", "b": "10.0.0.2:4242"}
    routes = {"10.0.0.2:4242": ""}
    monkeypatch.setattr(addresses, "default_route_host", lambda: "")
    monkeypatch.setattr(addresses, "source_host", routes.__getitem__)
    own = AdvertiseAddress(config("0.0.0.0:4242"), 4242, "a", lambda: book, FakeClock())
    assert "10.0.0.1:4242" == await own.refresh()
    routes["10.0.0.2:4242"] = "10.0.0.7"
    assert "10.0.0.7:4242" == await own.refresh() == own.text
