"""Automatic subnets for the hosts that agents describe."""

from ipaddress import IPv4Address, IPv4Network
from random import Random

import pytest

from swarmd import api
from swarmd.rules.lifecycle import stopping
from tests.support.objects import builders, store_helpers
from tests.unit.manager.allocator.harness import network, running, service_on, settle, swarmd_node
from workers.agent.networks.overlay import host_description
from workers.agent.networks.overlay.observed import Device, HostState

PUBLIC = "203.0.113.5/24"


def host(address, *, dns="192.0.2.53", gateway="192.0.2.1", kind="", routes=()) -> api.Node:
    """Return the node of a host that also has the bridges of Docker and Podman."""
    devices = (
        Device("uplink", kind, addresses=[address]),
        Device("docker0", "bridge", addresses=["172.17.0.1/16"]),
        Device("podman0", "bridge", addresses=["10.88.0.1/16"]),
    )
    state = HostState(
        devices={device.name: device for device in devices},
        routes=dict.fromkeys(map(IPv4Network, routes), "vpn"),
        gateways={IPv4Address(gateway): "uplink"},
        name_servers=frozenset({IPv4Address(dns)}),
    )
    node = swarmd_node()
    for plugin, name in host_description.plugins(state):
        node.description.engine.plugins.add(type=plugin, name=name)
    return node


def subnet(store, overlay) -> str:
    return store.view().networks.get(overlay.id).ipam.configs[0].subnet


@pytest.mark.parametrize(
    ("nodes", "expected"),
    [
        ([host(PUBLIC)], "10.0.0.0/24"),
        ([host("172.31.0.9/20"), host("192.168.1.9/24")], "10.0.0.0/24"),
        ([host("10.0.1.10/24")], "172.28.0.0/24"),
        ([host("10.0.1.10/24", kind="bridge")], "172.28.0.0/24"),
        ([host(PUBLIC, dns="10.9.0.2")], "172.28.0.0/24"),
        ([host(PUBLIC, gateway="10.9.0.1")], "172.28.0.0/24"),
        ([host("10.0.1.10/24", dns="172.17.0.1")], "172.28.0.0/24"),
        ([host("10.0.1.10/24"), host("172.16.0.9/24")], "198.18.0.0/24"),
        ([swarmd_node(status=api.NodeStatus(addr="10.9.0.9"))], "172.28.0.0/24"),
    ],
)
async def test_default_pool_is_outside_the_blocks_of_the_nodes(nodes, expected):
    front = network("front")
    async with running(*nodes, front) as store:
        assert expected == subnet(store, front)


@pytest.mark.parametrize("seed", range(10))
async def test_configured_pool_is_used_except_for_the_destinations_of_hosts(seed):
    blocks = list(IPv4Network("10.4.0.0/21").subnets(new_prefix=24))
    own, dns, gateway, route, *free = Random(seed).sample(blocks, len(blocks))
    node = host(f"{own[9]}/24", dns=dns[2], gateway=gateway[1], routes=[route, "10.0.0.0/8"])
    overlays = [network(f"n{number}") for number in range(len(free))]
    cluster = builders.cluster(defaultAddressPool=["10.4.0.0/21"])
    async with running(cluster, node, *overlays) as store:
        assert set(map(str, free)) == {subnet(store, overlay) for overlay in overlays}


async def test_only_idle_networks_leave_the_block_of_a_new_node():
    used, idle = network("used"), network("idle")
    async with running(host(PUBLIC), used, idle, service_on(used)) as store:
        before = subnet(store, used)
        await store_helpers.add(store, host("10.9.0.9/24"))
        await settle()
        assert (before, "172.28.0.0/24") == (subnet(store, used), subnet(store, idle))


async def test_idle_network_from_an_older_release_keeps_its_subnet():
    front = network("front")
    async with running(swarmd_node(), front) as store:
        allocated = store.view().networks.get(front.id)
    async with running(host("10.9.0.9/24"), allocated) as store:
        assert "10.0.0.0/24" == subnet(store, front)


async def test_network_over_a_name_server_moves_once_all_its_services_are_stopped():
    front = network("front")
    services = [service_on(front), service_on(front)]
    async with running(host(PUBLIC), front, *services) as store:
        await store_helpers.add(store, host(PUBLIC, dns="10.0.0.2"))
        for service in services:

            def stop(tx, service=service):
                stopped = tx.services.copy(service.id)
                stopped.spec.CopyFrom(stopping.stopped(service.spec))
                tx.services.update(stopped)

            await settle()
            assert "10.0.0.0/24" == subnet(store, front)
            await store.update(stop)
        await settle()
        vips = {s.endpoint.virtual_ips[0].native_addr for s in store.view().services.find()}
        assert {"172.28.0.2/24", "172.28.0.3/24"} == vips
