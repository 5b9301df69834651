"""Which names lead where, for whom."""

import socket
from random import Random

import pytest

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNode, FoundTask
from swarmd.state.dns_clients import DnsClient
from tests.support.dns_server import NODE, network, service
from workers.names.answers import answer_query
from workers.names.messages import Code, Query, Type, read_name
from workers.names.snapshots import Snapshot

HTTP = api.PortConfig(name="web", target_port=80, published_port=8080)
WEB = DnsClient("shop", ["front"])
STRANGER = DnsClient("", ["other"])


def task(service_id, number, slot=None, *, ports=None, **addresses):
    slot = number if slot is None else slot
    return FoundTask(
        id=f"{service_id}{number}".ljust(25, "0"),
        service_id=service_id,
        slot=slot,
        node_id=NODE,
        addresses=addresses,
        chosen_ports=ports,
    )


PICTURE = Snapshot(
    FollowResponse(
        networks=[
            network("front", "shop_front"),
            network("back"),
            network("other"),
            network("in", ingress=True),
        ],
        nodes=[
            FoundNode(
                id=NODE, addresses={"front": "10.1.0.1", "other": "10.3.0.1", "in": "10.0.0.1"}
            )
        ],
        services=[
            service("shop_web", "front", "in", stack="shop", aliases=["www"], ports=[HTTP]),
            service("shop_db", "front", "back", stack="shop"),
            service("blog_db", "front", stack="blog", aliases=["db"]),
            service("db", "other"),
            service("idle", "front"),
            service("agent", "front"),
        ],
        tasks=[
            task("shop_web", 1, front="10.1.0.11", **{"in": "10.0.0.11"}),
            task("shop_web", 2, front="10.1.0.12", ports={80: 20001}, **{"in": "10.0.0.12"}),
            task("shop_db", 1, front="10.1.0.21", back="10.2.0.21"),
            task("blog_db", 1, front="10.1.0.31"),
            task("db", 1, other="10.3.0.41"),
            task("agent", 1, 0, front="10.1.0.51"),
        ],
    ),
    NODE,
)


def asked(name, asker=WEB, kind=Type.A):
    return answer_query(
        Query(1, 0, name, kind, is_class_in=True, question=b""), asker, PICTURE, Random(0).shuffle
    )


def found(name, asker=WEB):
    """The last numbers of the addresses."""
    known = asked(name, asker)
    return None if known is None else sorted(one.data[-1] for one in known.records)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("web", [11, 12]),
        ("shop_web", [11, 12]),
        ("www", [11, 12]),
        ("tasks.web", [11, 12]),
        ("2.web", [12]),
        ("web.shop_front", [11, 12]),
        ("db", [21]),  # its own stack's, and not the blog's beside it
        ("db.shop.swarm", [21]),
        ("db.blog.swarm", [31]),
        ("tasks.db.blog.swarm", [31]),
        ("1.db.shop.swarm", [21]),
        ("idle", []),  # no task: an answer at once, and not one from elsewhere
        ("shop.swarm", []),
        ("swarm", []),
        ("example.com", None),  # for the host's own servers
        ("nobody", None),
    ],
)
def test_a_name_leads_to_the_tasks_of_a_service(name, expected):
    assert expected == found(name)


def test_a_name_of_the_zone_that_nothing_has_is_no_name():
    assert Code.NXDOMAIN == asked("nobody.shop.swarm").code
    assert Code.NXDOMAIN == asked("nobody.swarm").code


def test_each_network_has_its_own_names():
    assert [41] == found("db", STRANGER)
    assert None is found("web", STRANGER)
    assert [21] == found("db", DnsClient("", ["back"]))


def test_who_shares_no_network_finds_the_published_ports_at_this_node():
    assert [1] == found("web.shop.swarm", STRANGER)
    assert [] == found("db.shop.swarm", STRANGER)  # it publishes none
    (port,) = asked("_web._tcp.web.shop.swarm", STRANGER, Type.SRV).records
    assert 8080 == int.from_bytes(port.data[4:6])


def test_a_program_of_the_host_reaches_what_its_node_is_on():
    program = DnsClient()
    assert [21] == found("db.shop.swarm", program)
    assert [1] == found("web.shop.swarm", program)  # by its published port, as everybody
    assert None is found("db", program)


def test_there_are_no_addresses_of_ipv6_and_no_error_for_those_who_ask():
    known = asked("web", kind=Type.AAAA)
    assert (Code.NOERROR, []) == (known.code, list(known.records))


@pytest.mark.parametrize("name", ["_web._tcp.web", "_http._tcp.web.shop.swarm", "_80._tcp.web"])
def test_ports_are_found_by_name_usual_service_and_number(name):
    known = asked(name, kind=Type.SRV)
    ports = {read_name(one.data, 6)[0]: int.from_bytes(one.data[4:6]) for one in known.records}
    assert {"1.web.shop.swarm": 80, "2.web.shop.swarm": 20001} == ports
    addresses = {one.name: socket.inet_ntoa(one.data) for one in known.extra}
    assert {"1.web.shop.swarm": "10.1.0.11", "2.web.shop.swarm": "10.1.0.12"} == addresses


def test_a_port_of_another_protocol_is_not_there():
    assert [] == list(asked("_web._udp.web", kind=Type.SRV).records)


def test_an_address_leads_back_to_a_name_that_leads_there():
    for last, address in ((12, "12.0.1.10"), (51, "51.0.1.10")):
        (record,) = asked(f"{address}.in-addr.arpa", kind=Type.PTR).records
        assert [last] == found(read_name(record.data, 0)[0])
    assert asked("9.9.9.9.in-addr.arpa", kind=Type.PTR) is None


def test_the_order_changes():
    chance = Random(1)
    query = Query(1, 0, "web", Type.A, is_class_in=True, question=b"")
    orders = {answer_query(query, WEB, PICTURE, chance.shuffle).records[0].data for _ in range(20)}
    assert 2 == len(orders)
