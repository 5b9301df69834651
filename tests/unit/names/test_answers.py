"""DNS answers for each form of name and each kind of client."""

import socket
from pathlib import Path
from random import Random

import pytest

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundNode, FoundTask
from swarmd.state.dns_clients import DnsClient
from tests.support.network.dns_server import NODE, network, service
from workers.names.answers import answer_query
from workers.names.messages import Code, Query, Type, read_name
from workers.names.snapshots import Snapshot

HTTP = api.PortConfig(name="web", target_port=80, published_port=8080)
SHOP_CLIENT = DnsClient("shop", ["front"])
OTHER_CLIENT = DnsClient("", ["other"])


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


SNAPSHOT = Snapshot(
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


def look_up(name, client=SHOP_CLIENT, kind=Type.A):
    return answer_query(
        Query(1, 0, name, kind, is_class_in=True, question=b""), client, SNAPSHOT, Random(0).shuffle
    )


def resolve(name, client=SHOP_CLIENT):
    """Return the last octet of each address, or None if the query would be forwarded."""
    answer = look_up(name, client)
    return None if answer is None else sorted(record.data[-1] for record in answer.records)


@pytest.mark.parametrize(
    ("name", "expected"),
    [
        ("web", [11, 12]),
        ("shop_web", [11, 12]),
        ("www", [11, 12]),
        ("tasks.web", [11, 12]),
        ("2.web", [12]),
        ("web.shop_front", [11, 12]),
        ("db", [21]),  # the client's own stack takes precedence
        ("db.shop.swarm", [21]),
        ("db.blog.swarm", [31]),
        ("tasks.db.blog.swarm", [31]),
        ("1.db.shop.swarm", [21]),
        ("idle", []),  # a service without tasks gets an empty answer and is not forwarded
        ("shop.swarm", []),
        ("swarm", []),
        ("example.com", None),  # forwarded upstream
        ("nobody", None),
    ],
)
def test_name_resolves_to_service_tasks(name, expected):
    assert expected == resolve(name)


def test_unknown_name_in_zone_is_nxdomain():
    assert Code.NXDOMAIN == look_up("nobody.shop.swarm").code
    assert Code.NXDOMAIN == look_up("nobody.swarm").code


def test_names_are_scoped_to_network():
    assert [41] == resolve("db", OTHER_CLIENT)
    assert None is resolve("web", OTHER_CLIENT)
    assert [21] == resolve("db", DnsClient("", ["back"]))


def test_client_without_shared_network_gets_local_node():
    assert [1] == resolve("web.shop.swarm", OTHER_CLIENT)
    assert [] == resolve("db.shop.swarm", OTHER_CLIENT)  # no published ports
    (port,) = look_up("_web._tcp.web.shop.swarm", OTHER_CLIENT, Type.SRV).records
    assert 8080 == int.from_bytes(port.data[4:6])


def test_host_program_resolves_services_on_node_networks():
    program = DnsClient()
    assert [21] == resolve("db.shop.swarm", program)
    assert [1] == resolve("web.shop.swarm", program)  # published ports take precedence
    assert None is resolve("db", program)


def test_aaaa_query_returns_no_records_and_no_error():
    answer = look_up("web", kind=Type.AAAA)
    assert (Code.NOERROR, []) == (answer.code, list(answer.records))


@pytest.mark.parametrize("name", ["_web._tcp.web", "_http._tcp.web.shop.swarm", "_80._tcp.web"])
def test_srv_matches_port_name_service_name_or_number(name):
    if name.startswith("_http.") and not Path("/etc/services").exists():
        pytest.skip("not installed: netbase")
    answer = look_up(name, kind=Type.SRV)
    ports = {
        read_name(record.data, 6)[0]: int.from_bytes(record.data[4:6]) for record in answer.records
    }
    assert {"1.web.shop.swarm": 80, "2.web.shop.swarm": 20001} == ports
    addresses = {record.name: socket.inet_ntoa(record.data) for record in answer.additional}
    assert {"1.web.shop.swarm": "10.1.0.11", "2.web.shop.swarm": "10.1.0.12"} == addresses


def test_srv_ignores_other_protocols():
    assert [] == list(look_up("_web._udp.web", kind=Type.SRV).records)


def test_ptr_name_resolves_to_same_address():
    for last, address in ((12, "12.0.1.10"), (51, "51.0.1.10")):
        (record,) = look_up(f"{address}.in-addr.arpa", kind=Type.PTR).records
        assert [last] == resolve(read_name(record.data, 0)[0])
    assert look_up("9.9.9.9.in-addr.arpa", kind=Type.PTR) is None


def test_records_are_shuffled():
    rng = Random(1)
    query = Query(1, 0, "web", Type.A, is_class_in=True, question=b"")
    orders = {
        answer_query(query, SHOP_CLIENT, SNAPSHOT, rng.shuffle).records[0].data for _ in range(20)
    }
    assert 2 == len(orders)


@pytest.mark.parametrize("name", ["web", "tasks.web", "web.swarm", "example.com"])
def test_service_names_fail_temporarily_without_a_routing_view(name):
    query = Query(1, 0, name, Type.A, is_class_in=True, question=b"")
    unknown = Snapshot(FollowResponse(), "", is_known=False)
    answer = answer_query(query, SHOP_CLIENT, unknown, Random(0).shuffle)
    assert (None if name == "example.com" else Code.SERVFAIL) == (answer and answer.code)
