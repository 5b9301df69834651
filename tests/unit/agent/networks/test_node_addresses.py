"""A node whose host managers do not know is found as this node finds that manager."""

from swarmd.api.protos.discovery_pb2 import FoundNode
from workers.agent.networks.node_addresses import replace_loopback_hosts


def placed(manager_at: str, *hosts: str) -> list[str]:
    nodes = [FoundNode(id=str(number), host=host) for number, host in enumerate(hosts)]
    replace_loopback_hosts(nodes, lambda node_id: manager_at if node_id == "0" else "")
    return [one.host for one in nodes]


def test_a_manager_of_which_only_loopback_is_known_is_where_this_node_finds_it():
    assert ["192.0.2.1", "192.0.2.2"] == placed("192.0.2.1:4242", "127.0.0.1", "192.0.2.2")


def test_this_hosts_own_address_is_that_from_which_it_calls_others():
    """Here the other one is on loopback too, further on."""
    assert ["127.0.0.1"] == placed("127.0.0.1:4242", "127.0.0.1")


def test_who_is_known_stays_as_told():
    assert ["192.0.2.7", "192.0.2.2"] == placed("192.0.2.1:4242", "192.0.2.7", "192.0.2.2")
