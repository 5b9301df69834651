"""Allocation of subnets and VXLAN IDs."""

from ipaddress import IPv4Network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import networks
from swarmd.errors import InvalidArgumentError, ResourceExhaustedError
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.common.ipam import subnets

VXLAN_IDS = subnets.VXLAN_IDS


async def allocate_all(*requested: api.Network, **cluster) -> list[api.Network]:
    """Allocate the networks in order, in a cluster whose manager is at 10.0.2.7."""
    manager = builders.node(status=api.NodeStatus(addr="10.0.2.7"))
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, builders.cluster(**cluster), manager, *requested)
        for net in requested:

            def allocate(tx, network_id=net.id):
                network = tx.networks.copy(network_id)
                subnets.allocate(tx, network)
                tx.networks.update(network)

            await store.update(allocate)
        return [store.view().networks.get(net.id) for net in requested]


def network(*configs: dict, **options: str) -> api.Network:
    spec = {"annotations": {"name": f"n{builders.new_id()}"}, "ipam": {"configs": configs}}
    network_spec = api.NetworkSpec(**spec)
    network_spec.driver_config.options.update(options)
    return builders.network(spec=network_spec)


def subnet(net: api.Network) -> str:
    return ",".join(config.subnet for config in net.ipam.configs)


async def test_networks_get_lowest_free_block_and_next_vxlan_id():
    """The manager's block is skipped, because containers in it could not reach the manager."""
    allocated = await allocate_all(
        *(network() for _ in range(3)), defaultAddressPool=["10.0.0.0/8"]
    )
    assert ["10.0.0.0/24", "10.0.1.0/24", "10.0.3.0/24"] == [subnet(net) for net in allocated]
    assert ["4096", "4097", "4098"] == [net.driver_state.options[VXLAN_IDS] for net in allocated]
    first = allocated[0]
    assert ("10.0.0.1", "default", "overlay") == (
        first.ipam.configs[0].gateway,
        first.ipam.driver.name,
        first.driver_state.name,
    )


async def test_host_subnets_are_skipped():
    host = builders.node()
    host.description.engine.plugins.add(type=networks.HOST_SUBNET, name="10.0.0.0/22")
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, builders.cluster(), host)
        front = network()
        subnets.allocate(store.view(), front)
    assert "10.0.4.0/24" == subnet(front)


@pytest.mark.parametrize(
    ("route", "pools", "expected"),
    [
        ("10.0.0.0/16", [], "10.1.0.0/24"),
        ("10.0.0.0/8", [], "172.28.0.0/24"),
        ("10.0.0.0/8", ["10.200.0.0/16"], "10.200.0.0/24"),
        ("10.200.0.0/20", ["10.200.0.0/16"], "10.200.16.0/24"),
    ],
)
async def test_host_routes_are_skipped_unless_they_contain_a_custom_pool(route, pools, expected):
    host, front = builders.node(), network()
    host.description.engine.plugins.add(type=networks.HOST_ROUTE, name=route)
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, builders.cluster(defaultAddressPool=pools), host)
        subnets.allocate(store.view(), front)
    assert expected == subnet(front)


async def test_recently_removed_subnet_is_reused_last():
    async with Store(MemoryBackend(), FakeClock()) as store:
        cluster = builders.cluster()
        await store_helpers.add(store, cluster)
        removed, front, last = network(), network(), network()
        subnets.allocate(store.view(), removed)
        subnets.allocate(store.view(), front, [removed])
        assert ("10.0.0.0/24", "10.0.1.0/24") == (subnet(removed), subnet(front))
        assert ["4096", "4097"] == [net.driver_state.options[VXLAN_IDS] for net in (removed, front)]

        def shrink(tx):
            updated = tx.clusters.copy(cluster.id)
            updated.defaultAddressPool[:] = ["10.0.0.0/24"]
            tx.clusters.update(updated)

        await store.update(shrink)
        subnets.allocate(store.view(), last, [removed])
        assert "10.0.0.0/24" == subnet(last)


async def test_cluster_address_pools_and_subnet_size_apply():
    allocated = await allocate_all(
        network(), network(), defaultAddressPool=["172.20.0.0/25", "192.168.0.0/16"], subnetSize=25
    )
    assert ["172.20.0.0/25", "192.168.0.0/25"] == [subnet(net) for net in allocated]


async def test_partial_ipam_config_is_completed():
    config = {"subnet": "192.168.7.9/24", "range": "192.168.7.128/25"}
    (allocated,) = await allocate_all(network(config, {"subnet": "0.0.0.0/28"}, encrypted=""))
    first, second = allocated.ipam.configs
    assert ("192.168.7.0/24", "192.168.7.128") == (first.subnet, first.gateway)
    assert "172.28.0.0/28" == second.subnet
    assert {"encrypted": "", VXLAN_IDS: "4096,4097"} == dict(allocated.driver_state.options)


@pytest.mark.parametrize(
    ("config", "reason"),
    [
        ({"subnet": "10.0.0.128/25"}, "overlaps with 10.0.0.0/24 of network"),
        ({"subnet": "172.16.0.0/30"}, "too small"),
        ({"subnet": "fd00::/64"}, "do not support IPv6"),
        ({"subnet": "172.16.0.0/24", "gateway": "172.16.0.255"}, "are reserved"),
    ],
)
async def test_invalid_subnet_is_rejected(config: dict, reason: str):
    with pytest.raises(InvalidArgumentError, match=reason):
        await allocate_all(network({"subnet": "10.0.0.0/24"}), network(config))


@pytest.mark.parametrize("ids", ["4096", "x", "5,6", "0", "16777216"])
async def test_invalid_or_used_vxlan_ids_are_rejected(ids: str):
    with pytest.raises(InvalidArgumentError):
        await allocate_all(network(), network(**{VXLAN_IDS: ids}))


async def test_exhausted_pool_error_suggests_fix():
    with pytest.raises(ResourceExhaustedError, match="remove unused networks"):
        await allocate_all(network(), network(), defaultAddressPool=["172.20.0.0/24"])


blocks = st.builds(
    lambda start, size: IPv4Network((start, size), strict=False),
    st.integers(0x0A000000, 0x0A000FFF),
    st.integers(22, 32),
)


@given(st.lists(blocks, max_size=20), st.integers(20, 28))
def test_first_free_matches_brute_force(taken: list[IPv4Network], size: int):
    pool = IPv4Network("10.0.0.0/20")
    free = [
        block
        for block in pool.subnets(new_prefix=size)
        if not any(block.overlaps(t) for t in taken)
    ]
    assert (free[0] if free else None) == subnets.first_free([pool], size, taken)
