"""The networks in which a container resolves names."""

from swarmd import api
from swarmd.api import networks
from swarmd.state.dns_scope import container_dns_client


def test_networks_are_searched_by_name_with_internal_ones_last():
    task = api.Task()
    for name, is_internal in (("a", True), ("c", False), ("b", False)):
        network = task.networks.add().network
        network.id, network.driver_state.name = f"{name}-id", networks.NODES
        network.spec.annotations.name, network.spec.internal = name, is_internal
    assert container_dns_client(task).networks == ["b-id", "c-id", "a-id"]
