"""Tests for membership changes on a real etcd cluster."""

import asyncio
from pathlib import Path

import pytest

from swarmd.errors import NotLeaderError, UnavailableError
from swarmd.state.quorum_file import QuorumFile
from swarmd.state.state_dir import StateDir
from swarmd.store import AlwaysHeld, MemoryBackend, Store
from swarmd.store.etcd import EtcdClient
from tests.fakes.clock import FakeClock
from tests.support.servers.etcd import Member, Quorum
from tests.unit.store.backends import LosableLease
from workers.manager.membership.quorum.addresses import AddressBook, AddressSync
from workers.manager.membership.quorum.members import Membership

pytestmark = pytest.mark.timeout(120)


async def find_leader(quorum: Quorum) -> Member:
    """Return the Raft leader, which needs no election when another member fails."""
    for member in quorum.members:
        client = EtcdClient(member.socket)
        status = await client.status()
        await client.close()
        if status.leader == status.header.member_id:
            return member
    raise AssertionError("no etcd leader found")


async def test_stalled_learner_is_replaced(single_member: Member) -> None:
    client, clock = EtcdClient(single_member.socket), FakeClock()
    await client.get(b"any", 30)
    membership = Membership(client, AlwaysHeld(), clock)
    await membership.add("x")
    for _ in range(2):
        with pytest.raises(UnavailableError, match="manager x is still joining: try again"):
            await membership.add("y")
        clock.advance(seconds=20)
    members = await membership.add("y")
    assert {"y"} == {member.node_id for member in members.values() if member.is_learner}
    members = await membership.add("z", unreachable={"y"})
    assert {"z"} == {member.node_id for member in members.values() if member.is_learner}
    await client.close()


async def test_consecutive_changes_are_not_dropped(single_member: Member) -> None:
    """On a busy host, etcd occasionally drops a change that directly follows another."""
    client = EtcdClient(single_member.socket)
    await client.get(b"any", 30)
    membership = Membership(client, AlwaysHeld(), FakeClock())
    for number in range(300):
        members = await membership.add(f"x{number}", unreachable={f"x{number - 1}"})
        assert {single_member.name, f"x{number}"} == set(members)
    await client.close()


async def test_wait_for_handover_ends_if_the_member_remains_leader(quorum: Quorum) -> None:
    """A manager that runs an older version never hands over."""
    leader = await find_leader(quorum)
    client, clock = EtcdClient(leader.socket), FakeClock()
    waiting = asyncio.create_task(
        Membership(client, AlwaysHeld(), clock).wait_for_handover(leader.name)
    )
    await clock.wait_sleepers()
    assert not waiting.done()
    clock.advance(seconds=4)
    await asyncio.wait_for(waiting, 30)
    await client.close()


async def test_listing_members_requires_quorum(quorum: Quorum) -> None:
    survivor, *others = quorum.members
    client = EtcdClient(survivor.socket)
    membership = Membership(client, AlwaysHeld(), FakeClock())
    assert 3 == len(await membership.members())
    for member in others:
        member.kill()
    while (await client.status()).leader:  # noqa: ASYNC110 - etcd must be polled
        await asyncio.sleep(0.05)
    with pytest.raises(UnavailableError, match="no quorum"):
        await membership.members()
    await client.close()


async def test_removal_is_recorded_even_if_it_breaks_quorum(quorum: Quorum, tmp_path: Path) -> None:
    """A manager that still counted the removed member would wrongly report a quorum."""
    survivor = await find_leader(quorum)
    offline, demoted = (member for member in quorum.members if member is not survivor)
    state_dir = StateDir(tmp_path)
    state_dir.etcd.mkdir()
    QuorumFile(node_id=survivor.name, members={member.name: "" for member in quorum.members}).save(
        state_dir.quorum
    )
    client, book = EtcdClient(survivor.socket), AddressBook(state_dir)
    membership = Membership(client, AlwaysHeld(), FakeClock())
    async with Store(MemoryBackend(), FakeClock()) as store:
        sync = AddressSync(store, book, membership, FakeClock())
        await sync._sync()
        assert 3 == len(book.members)
        offline.kill()
        await membership.remove((await membership.members())[demoted.name])
        while (await client.status()).leader:  # noqa: ASYNC110 - etcd must be polled
            await asyncio.sleep(0.05)
        await sync._sync()
    assert {survivor.name, offline.name} == set(book.members)
    await client.close()


async def test_former_leader_cannot_change_membership(single_member: Member) -> None:
    client, lease = EtcdClient(single_member.socket), LosableLease()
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
