"""DNS answers for virtual IPs, individual tasks, and tasks that are not healthy yet."""

import pytest

from swarmd import api
from swarmd.api.protos.discovery_pb2 import FollowResponse, FoundTask
from swarmd.state.dns_clients import DnsClient, DnsClients
from swarmd.state.state_dir import StateDir
from tests.support.network.dns_server import NODE, network, service
from workers.names.answers import answer_query
from workers.names.messages import Query, Type, read_name
from workers.names.resolver import Resolver
from workers.names.snapshots import Snapshot


def task(octet, slot, *names, starting=False):
    addresses = {"front": f"10.1.0.{octet}"}
    return FoundTask(
        service_id="mq", slot=slot, addresses=addresses, names=names, starting=starting
    )


def vip_service(name, octet):
    record = service(name, "front", aliases=["both"], ports=[api.PortConfig(target_port=80)])
    record.networks[0].virtual_ip = f"10.1.0.{octet}"
    return record


SNAPSHOT = Snapshot(
    FollowResponse(
        networks=[network("front"), network("back")],
        services=[vip_service("mq", 2), vip_service("idle", 3)],
        tasks=[task(11, 1, "MQ-1", "mq.1.abc", "idle")],
        starting_tasks=[
            task(12, 2, "mq-2.example.test", starting=True),
            task(13, 1, "MQ-1", starting=True),
        ],
    ),
    NODE,
)


def look_up(name, kind=Type.A, client_network="front"):
    query = Query(1, 0, name, kind, is_class_in=True, question=b"")
    return answer_query(query, DnsClient("", [client_network]), SNAPSHOT, list.reverse)


@pytest.mark.parametrize(
    ("name", "octets"),
    [
        ("mq", [2]),
        ("mq.front", [2]),
        ("mq.swarm", [2]),
        ("both", [2, 3]),
        ("idle", [3]),  # it has no tasks, and takes precedence over a hostname
        ("tasks.idle", []),
        ("tasks.mq", [11]),
        ("all-tasks.mq", [11, 12, 13]),
        ("1.mq", [11]),  # its replacement is not healthy yet
        ("2.mq", [12]),
        ("mq-1", [11]),
        ("mq.1.abc.front", [11]),
        ("mq-2.example.test", [12]),
    ],
)
def test_name_resolves(name, octets):
    assert octets == sorted(record.data[-1] for record in look_up(name).records)


@pytest.mark.parametrize("name", ["mq-1", "mq-1.front", "all-tasks.mq"])
def test_task_names_are_unknown_on_other_networks(name):
    assert look_up(name, client_network="back") is None


def test_unregistered_local_task_has_the_scope_of_its_service(tmp_path):
    addresses = {"ingress": "10.0.0.9", "front": "10.1.0.9", "back": "10.2.0.9"}
    discovery = FollowResponse(
        networks=[network("ingress", ingress=True), network("front"), network("back")],
        services=[service("shop_web", "ingress", "front", "back", stack="shop")],
        starting_tasks=[FoundTask(service_id="shop_web", node_id=NODE, addresses=addresses)],
    )
    resolver = Resolver(Snapshot(discovery, NODE), DnsClients(StateDir(tmp_path)), None)
    assert DnsClient("shop", ["front", "back"]) == resolver._find_client("10.2.0.9", "10.2.0.1")


def test_ipv6_query_for_a_hostname_is_not_forwarded():
    assert not look_up("mq-1", Type.AAAA).records


def test_srv_records_point_to_healthy_tasks():
    assert [11] == [record.data[-1] for record in look_up("_80._tcp.mq", Type.SRV).additional]


@pytest.mark.parametrize(("octet", "name"), [(2, "mq.swarm"), (12, "2.mq.swarm")])
def test_reverse_lookup(octet, name):
    (record,) = look_up(f"{octet}.0.1.10.in-addr.arpa", Type.PTR).records
    assert name == read_name(record.data, 0)[0]
