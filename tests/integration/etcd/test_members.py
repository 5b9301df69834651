"""Who is a member of a real etcd: one learner at a time, and none for ever."""

import asyncio
from pathlib import Path

import pytest

from swarmd.errors import NotLeaderError, UnavailableError
from swarmd.state.quorum_file import QuorumFile
from swarmd.state.state_dir import StateDir
from swarmd.store import AlwaysHeld, MemoryBackend, Store
from swarmd.store.etcd import EtcdClient
from tests.fakes.clock import FakeClock
from tests.support.etcd import Member, Quorum
from tests.unit.store.backends import LosableLease
from workers.manager.quorum.addresses import AddressBook, AddressSync
from workers.manager.quorum.members import Membership

pytestmark = pytest.mark.timeout(120)


async def leading(quorum: Quorum) -> Member:
    """The one that waits for no election when another one is lost."""
    for one in quorum.members:
        client = EtcdClient(one.socket)
        status = await client.status()
        await client.close()
        if status.leader == status.header.member_id:
            return one
    raise AssertionError("a quorum that is ready has a leader")


async def test_who_does_not_get_on_gives_way_to_the_next(alone: Member) -> None:
    client, clock = EtcdClient(alone.socket), FakeClock()
    await client.get(b"any", 30)
    membership = Membership(client, AlwaysHeld(), clock)
    await membership.add("x")
    for _ in range(2):
        with pytest.raises(UnavailableError, match="manager x is still joining: try again"):
            await membership.add("y")
        clock.advance(seconds=20)
    found = await membership.add("y")
    assert {"y"} == {one.node_id for one in found.values() if one.is_learner}
    found = await membership.add("z", away={"y"})
    assert {"z"} == {one.node_id for one in found.values() if one.is_learner}
    await client.close()


async def test_without_a_quorum_nobody_knows_who_is_a_member(quorum: Quorum) -> None:
    last, *others = quorum.members
    client = EtcdClient(last.socket)
    membership = Membership(client, AlwaysHeld(), FakeClock())
    assert 3 == len(await membership.members())
    for one in others:
        one.kill()
    while (await client.status()).leader:  # noqa: ASYNC110  etcd tells nobody
        await asyncio.sleep(0.05)
    with pytest.raises(UnavailableError, match="no quorum"):
        await membership.members()
    await client.close()


async def test_who_was_taken_out_is_no_member_also_where_the_quorum_ended_with_that(
    quorum: Quorum, tmp_path: Path
) -> None:
    """A manager that still counted it would say that enough of them are up."""
    last = await leading(quorum)
    away, demoted = (one for one in quorum.members if one is not last)
    state_dir = StateDir(tmp_path)
    state_dir.etcd.mkdir()
    QuorumFile(node_id=last.name, members={one.name: "" for one in quorum.members}).save(
        state_dir.quorum
    )
    client, book = EtcdClient(last.socket), AddressBook(state_dir)
    membership = Membership(client, AlwaysHeld(), FakeClock())
    async with Store(MemoryBackend(), FakeClock()) as store:
        keeping = AddressSync(store, book, membership, FakeClock())
        await keeping._look()
        assert 3 == len(book.members)
        away.kill()
        await membership.remove((await membership.members())[demoted.name])
        while (await client.status()).leader:  # noqa: ASYNC110  etcd tells nobody
            await asyncio.sleep(0.05)
        await keeping._look()
    assert {last.name, away.name} == set(book.members)
    await client.close()


async def test_a_manager_that_does_not_lead_any_more_changes_nothing(alone: Member) -> None:
    client, lease = EtcdClient(alone.socket), LosableLease()
    await client.get(b"any", 30)
    membership = Membership(client, lease, FakeClock())
    before = await membership.add("x")
    lease.is_held = False
    for change in (
        membership.add("x"),
        membership.promote(before["x"]),
        membership.remove(before["x"]),
    ):
        with pytest.raises(NotLeaderError):
            await change
    assert before == await membership.members()
    await client.close()
