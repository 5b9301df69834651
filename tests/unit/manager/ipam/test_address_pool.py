"""No address is given twice, and one that was given back rests."""

from collections.abc import AsyncIterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmd import api
from swarmd.api import network_addresses
from swarmd.store import MemoryBackend, Store, WriteTx
from tests.fakes.clock import FakeClock
from tests.support import builders, store_helpers
from workers.manager.ipam.address_pool import AddressPool, NoAddressError


def small(subnet: str = "10.9.0.0/29", **config) -> api.Network:
    """One with five addresses to give: .2 to .6."""
    config = {"gateway": "10.9.0.1", "subnet": subnet} | config
    return builders.network(
        "small", driver_state={"name": "overlay"}, ipam={"driver": {}, "configs": [config]}
    )


@pytest.fixture
async def store() -> AsyncIterator[Store]:
    async with Store(MemoryBackend(), FakeClock()) as store:
        yield store


def put_on(tx: WriteTx, book: AddressPool, network: api.Network, wish: str = "") -> api.Task:
    address = book.allocate(tx, network, wish)
    attached = api.NetworkAttachment(network=network, addresses=[address])
    return tx.tasks.create(builders.task(state=api.TaskState.RUNNING, networks=[attached]))


def last(task: api.Task) -> int:
    return int(task.networks[0].addresses[0].partition("/")[0].rpartition(".")[2])


async def test_a_subnet_is_given_out_to_the_last_address(store: Store):
    book, network = AddressPool(), small()

    def fill(tx: WriteTx) -> list[int]:
        return [last(put_on(tx, book, network)) for _ in range(5)]

    assert [2, 3, 4, 5, 6] == await store.update(fill)
    with pytest.raises(NoAddressError, match=r"network small has no free address \(5 taken\)"):
        await store.update(lambda tx: put_on(tx, book, network))


async def test_a_new_leader_gives_none_that_is_taken(store: Store):
    network = small()
    first = await store.update(lambda tx: put_on(tx, AddressPool(), network))
    second = await store.update(lambda tx: put_on(tx, AddressPool(), network))
    assert [2, 3] == [last(first), last(second)]


async def test_an_address_rests_while_another_is_free(store: Store):
    book, network = AddressPool(), small()
    given = [await store.update(lambda tx: put_on(tx, book, network)) for _ in range(5)]
    for one in (given[3], given[1]):
        await store.update(lambda tx, one=one: tx.tasks.delete(one.id))
        book.release(network_addresses.of_task(one))
    again = [await store.update(lambda tx: put_on(tx, book, network)) for _ in range(2)]
    assert [5, 3] == [last(one) for one in again]  # the one that rested longer comes first


@pytest.mark.parametrize("wish", ["10.9.0.5", "10.9.0.5/29"])
async def test_one_may_be_asked_for_by_name(store: Store, wish: str):
    book, network = AddressPool(), small()
    assert 5 == last(await store.update(lambda tx: put_on(tx, book, network, wish)))
    with pytest.raises(NoAddressError, match=r"address 10.9.0.5 of network small is taken"):
        await store.update(lambda tx: put_on(tx, book, network, wish))


@pytest.mark.parametrize("wish", ["10.9.0.1", "10.9.0.0", "10.9.0.7", "10.8.0.1", "x"])
async def test_what_is_no_free_address_is_refused(store: Store, wish: str):
    with pytest.raises(NoAddressError):
        await store.update(lambda tx: put_on(tx, AddressPool(), small(), wish))


async def test_ranges_and_reserved_addresses_are_honoured(store: Store):
    book = AddressPool()
    network = small("10.9.0.0/24", range="10.9.0.8/30", reserved={"printer": "10.9.0.9"})
    given = [last(await store.update(lambda tx: put_on(tx, book, network))) for _ in range(3)]
    assert [8, 10, 11] == given


@settings(max_examples=50)
@given(st.lists(st.tuples(st.booleans(), st.integers(0, 9)), max_size=40))
async def test_whatever_comes_and_goes_no_address_is_given_twice(steps: list[tuple[bool, int]]):
    """Some in one transaction with others, some in transactions that fail."""
    async with Store(MemoryBackend(), FakeClock()) as store:
        book, network, there = AddressPool(), small(), []
        for comes, which in steps:
            if comes:
                changes = [lambda tx: put_on(tx, book, network)] * (which % 3 + 1)
                results = await store.batch(changes)
                there += [one for one in results if isinstance(one, api.Task)]
                assert len(there) == 5 or not any(isinstance(one, Exception) for one in results)
            elif there:
                gone = there.pop(which % len(there))
                await store.update(lambda tx, gone=gone: tx.tasks.delete(gone.id))
                book.release(network_addresses.of_task(gone))
            assert len({last(one) for one in there}) == len(there)


async def test_a_node_gets_one_on_each_network_that_spans_nodes(store: Store):
    node, own = builders.node(), builders.network("host")
    await store_helpers.add(store, node)
    book, network = AddressPool(), small()
    for _ in range(2):
        await store.update(lambda tx: book.attach(tx, node.id, [own, network]))
    (attached,) = store.view().nodes.get(node.id).attachments
    assert ("small", ["10.9.0.2/29"]) == (
        attached.network.spec.annotations.name,
        list(attached.addresses),
    )


async def test_a_network_that_is_nearly_full_is_told_of_once(store: Store, caplog):
    book, network = AddressPool(), small("10.9.0.0/28")
    given = [await store.update(lambda tx: put_on(tx, book, network)) for _ in range(13)]
    assert ["a network is nearly full: make a larger one for new services"] == caplog.messages
    for one in given[5:]:
        await store.update(lambda tx, one=one: tx.tasks.delete(one.id))
        book.release(network_addresses.of_task(one))
    for _ in range(8):
        await store.update(lambda tx: put_on(tx, book, network))
    assert 2 == len(caplog.messages)
