"""Networks get subnets and VXLAN ids that no other has."""

from ipaddress import IPv4Network

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import networks
from swarmd.errors import InvalidArgumentError, ResourceExhaustedError
from swarmd.store import MemoryBackend, Store
from tests.fakes.clock import FakeClock
from tests.support import builders, store_helpers
from workers.manager.ipam import subnets

VXLAN_IDS = subnets.VXLAN_IDS


async def allocated(*wished: api.Network, **cluster) -> list[api.Network]:
    """Each as it is after its turn, in a cluster with one manager at 10.0.2.7."""
    manager = builders.node(status=api.NodeStatus(addr="10.0.2.7"))
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, builders.cluster(**cluster), manager, *wished)
        for one in wished:

            def give(tx, network_id=one.id):
                network = tx.networks.copy(network_id)
                subnets.allocate(tx, network)
                tx.networks.update(network)

            await store.update(give)
        return [store.view().networks.get(one.id) for one in wished]


def network(*configs: dict, **options: str) -> api.Network:
    spec = {"annotations": {"name": f"n{builders.new_id()}"}, "ipam": {"configs": configs}}
    made = api.NetworkSpec(**spec)
    made.driver_config.options.update(options)
    return builders.network(spec=made)


def subnet(one: api.Network) -> str:
    return ",".join(config.subnet for config in one.ipam.configs)


async def test_each_gets_the_lowest_free_block_and_the_next_id():
    """But for the block in which a manager lives: containers could not reach it."""
    found = await allocated(*(network() for _ in range(3)))
    assert ["10.0.0.0/24", "10.0.1.0/24", "10.0.3.0/24"] == [subnet(one) for one in found]
    assert ["4096", "4097", "4098"] == [one.driver_state.options[VXLAN_IDS] for one in found]
    first = found[0]
    assert ("10.0.0.1", "default", "overlay") == (
        first.ipam.configs[0].gateway,
        first.ipam.driver.name,
        first.driver_state.name,
    )


async def test_networks_of_the_hosts_own_are_passed_over():
    host = builders.node()
    host.description.engine.plugins.add(type=networks.HOST_SUBNET, name="10.0.0.0/22")
    async with Store(MemoryBackend(), FakeClock()) as store:
        await store_helpers.add(store, builders.cluster(), host)
        front = network()
        subnets.allocate(store.view(), front)
    assert "10.0.4.0/24" == subnet(front)


async def test_what_a_removed_network_had_rests_while_anything_else_is_free():
    async with Store(MemoryBackend(), FakeClock()) as store:
        cluster = builders.cluster()
        await store_helpers.add(store, cluster)
        removed, front, last = network(), network(), network()
        subnets.allocate(store.view(), removed)
        subnets.allocate(store.view(), front, [removed])
        assert ("10.0.0.0/24", "10.0.1.0/24") == (subnet(removed), subnet(front))
        assert ["4096", "4097"] == [o.driver_state.options[VXLAN_IDS] for o in (removed, front)]

        def shrink(tx):
            one = tx.clusters.copy(cluster.id)
            one.defaultAddressPool[:] = ["10.0.0.0/24"]
            tx.clusters.update(one)

        await store.update(shrink)
        subnets.allocate(store.view(), last, [removed])
        assert "10.0.0.0/24" == subnet(last)


async def test_pools_and_sizes_are_the_clusters():
    found = await allocated(
        network(), network(), defaultAddressPool=["172.20.0.0/25", "192.168.0.0/16"], subnetSize=25
    )
    assert ["172.20.0.0/25", "192.168.0.0/25"] == [subnet(one) for one in found]


async def test_what_a_user_names_is_completed():
    wish = {"subnet": "192.168.7.9/24", "range": "192.168.7.128/25"}
    (found,) = await allocated(network(wish, {"subnet": "0.0.0.0/28"}, encrypted=""))
    first, second = found.ipam.configs
    assert ("192.168.7.0/24", "192.168.7.128") == (first.subnet, first.gateway)
    assert "10.0.0.0/28" == second.subnet
    assert {"encrypted": "", VXLAN_IDS: "4096,4097"} == dict(found.driver_state.options)


@pytest.mark.parametrize(
    ("wish", "reason"),
    [
        ({"subnet": "10.0.0.128/25"}, "overlaps with 10.0.0.0/24, which network"),
        ({"subnet": "172.16.0.0/30"}, "too small"),
        ({"subnet": "fd00::/64"}, "no IPv6"),
        ({"subnet": "172.16.0.0/24", "gateway": "172.16.0.255"}, "are nobody's"),
    ],
)
async def test_what_cannot_be_had_is_refused(wish: dict, reason: str):
    with pytest.raises(InvalidArgumentError, match=reason):
        await allocated(network({"subnet": "10.0.0.0/24"}), network(wish))


@pytest.mark.parametrize("ids", ["4096", "x", "5,6", "0", "16777216"])
async def test_vxlan_ids_are_numbers_that_nobody_has(ids: str):
    with pytest.raises(InvalidArgumentError):
        await allocated(network(), network(**{VXLAN_IDS: ids}))


async def test_a_full_pool_says_what_to_do():
    with pytest.raises(ResourceExhaustedError, match="remove networks that nobody uses"):
        await allocated(network(), network(), defaultAddressPool=["172.20.0.0/24"])


blocks = st.builds(
    lambda start, size: IPv4Network((start, size), strict=False),
    st.integers(0x0A000000, 0x0A000FFF),
    st.integers(22, 32),
)


@given(st.lists(blocks, max_size=20), st.integers(20, 28))
def test_the_first_free_block_is_free_and_none_before_it_is(taken: list[IPv4Network], size: int):
    pool = IPv4Network("10.0.0.0/20")
    free = [one for one in pool.subnets(new_prefix=size) if not any(one.overlaps(t) for t in taken)]
    assert (free[0] if free else None) == subnets.first_free([pool], size, taken)
