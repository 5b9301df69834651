"""Replacement of loopback addresses in service discovery data."""

from swarmd.api.protos.discovery_pb2 import FoundNode
from workers.agent.networks.discovery import replace_loopback_hosts


def resolve_hosts(manager_address: str, *hosts: str) -> list[str]:
    nodes = [FoundNode(id=str(number), host=host) for number, host in enumerate(hosts)]
    nodes = replace_loopback_hosts(nodes, lambda node_id: manager_address if node_id == "0" else "")
    return [node.host for node in nodes]


def test_loopback_host_is_replaced_with_manager_address():
    assert ["192.0.2.1", "192.0.2.2"] == resolve_hosts("192.0.2.1:4242", "127.0.0.1", "192.0.2.2")


def test_loopback_host_is_kept_if_there_are_no_remote_nodes():
    assert ["127.0.0.1"] == resolve_hosts("127.0.0.1:4242", "127.0.0.1")


def test_routable_hosts_are_unchanged():
    assert ["192.0.2.7", "192.0.2.2"] == resolve_hosts("192.0.2.1:4242", "192.0.2.7", "192.0.2.2")
