"""Allocation and reuse of IP addresses."""

from collections.abc import AsyncIterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd import api
from swarmd.rules.networking import network_addresses
from swarmd.store import MemoryBackend, Store, WriteTx
from tests.fakes.clock import FakeClock
from tests.support.objects import builders, store_helpers
from workers.manager.common.ipam.address_pool import AddressPool, NoAddressError


def small_network(subnet: str = "10.9.0.0/29", **config) -> api.Network:
    """Return a network whose default subnet has five usable addresses, .2 to .6."""
    config = {"gateway": "10.9.0.1", "subnet": subnet} | config
    return builders.network(
        "small", driver_state={"name": "overlay"}, ipam={"driver": {}, "configs": [config]}
    )


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


def add_task(tx: WriteTx, pool: AddressPool, network: api.Network, requested: str = "") -> api.Task:
    address = pool.allocate(tx, network, requested)
    attached = api.NetworkAttachment(network=network, addresses=[address])
    return tx.tasks.create(builders.task(state=api.TaskState.RUNNING, networks=[attached]))


def last_octet(task: api.Task) -> int:
    return int(task.networks[0].addresses[0].partition("/")[0].rpartition(".")[2])


async def test_every_address_is_allocated_before_exhaustion(store: Store):
    pool, network = AddressPool(), small_network()

    def fill(tx: WriteTx) -> list[int]:
        return [last_octet(add_task(tx, pool, network)) for _ in range(5)]

    assert [2, 3, 4, 5, 6] == await store.update(fill)
    with pytest.raises(NoAddressError, match=r"network small has no free address \(5 in use\)"):
        await store.update(lambda tx: add_task(tx, pool, network))


async def test_new_leader_skips_addresses_in_use(store: Store):
    network = small_network()
    first = await store.update(lambda tx: add_task(tx, AddressPool(), network))
    second = await store.update(lambda tx: add_task(tx, AddressPool(), network))
    assert [2, 3] == [last_octet(first), last_octet(second)]


async def test_released_addresses_are_reused_oldest_first(store: Store):
    pool, network = AddressPool(), small_network()
    allocated = [await store.update(lambda tx: add_task(tx, pool, network)) for _ in range(5)]
    for task in (allocated[3], allocated[1]):
        await store.update(lambda tx, task=task: tx.tasks.delete(task.id))
        pool.release(network_addresses.of_task(task))
    reused = [await store.update(lambda tx: add_task(tx, pool, network)) for _ in range(2)]
    assert [5, 3] == [last_octet(task) for task in reused]  # in order of release


@pytest.mark.parametrize("requested", ["10.9.0.5", "10.9.0.5/29"])
async def test_specific_address_can_be_requested(store: Store, requested: str):
    pool, network = AddressPool(), small_network()
    assert 5 == last_octet(await store.update(lambda tx: add_task(tx, pool, network, requested)))
    with pytest.raises(
        NoAddressError, match=r"address 10.9.0.5 of network small is already in use"
    ):
        await store.update(lambda tx: add_task(tx, pool, network, requested))


@pytest.mark.parametrize("requested", ["10.9.0.1", "10.9.0.0", "10.9.0.7", "10.8.0.1", "x"])
async def test_reserved_or_invalid_address_is_rejected(store: Store, requested: str):
    with pytest.raises(NoAddressError):
        await store.update(lambda tx: add_task(tx, AddressPool(), small_network(), requested))


async def test_ranges_and_reserved_addresses_are_honoured(store: Store):
    pool = AddressPool()
    network = small_network("10.9.0.0/24", range="10.9.0.8/30", reserved={"printer": "10.9.0.9"})
    allocated = [
        last_octet(await store.update(lambda tx: add_task(tx, pool, network))) for _ in range(3)
    ]
    assert [8, 10, 11] == allocated


@settings(max_examples=50)
@given(st.lists(st.tuples(st.booleans(), st.integers(0, 9)), max_size=40))
async def test_address_is_never_allocated_twice(steps: list[tuple[bool, int]]):
    """The steps include batched allocations and failing transactions."""
    async with Store(MemoryBackend(), FakeClock()) as store:
        pool, network, live = AddressPool(), small_network(), []
        for is_add, index in steps:
            if is_add:
                changes = [lambda tx: add_task(tx, pool, network)] * (index % 3 + 1)
                results = await store.batch(changes)
                live += [result for result in results if isinstance(result, api.Task)]
                assert len(live) == 5 or not any(
                    isinstance(result, Exception) for result in results
                )
            elif live:
                removed = live.pop(index % len(live))
                await store.update(lambda tx, removed=removed: tx.tasks.delete(removed.id))
                pool.release(network_addresses.of_task(removed))
            assert len({last_octet(task) for task in live}) == len(live)


async def test_node_gets_one_address_per_overlay_network(store: Store):
    node, host_network = builders.node(), builders.network("host")
    await store_helpers.add(store, node)
    pool, network = AddressPool(), small_network()
    for _ in range(2):
        await store.update(lambda tx: pool.attach(tx, node.id, [host_network, network]))
    (attached,) = store.view().nodes.get(node.id).attachments
    assert ("small", ["10.9.0.2/29"]) == (
        attached.network.spec.annotations.name,
        list(attached.addresses),
    )


async def test_nearly_full_warning_is_logged_once(store: Store, caplog):
    pool, network = AddressPool(), small_network("10.9.0.0/28")
    allocated = [await store.update(lambda tx: add_task(tx, pool, network)) for _ in range(13)]
    assert ["network is nearly full: create a larger one for new services"] == caplog.messages
    for task in allocated[5:]:
        await store.update(lambda tx, task=task: tx.tasks.delete(task.id))
        pool.release(network_addresses.of_task(task))
    for _ in range(8):
        await store.update(lambda tx: add_task(tx, pool, network))
    assert 2 == len(caplog.messages)
