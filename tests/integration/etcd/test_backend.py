"""Tests for the replicated store on a real three-member etcd cluster."""

import asyncio
import signal

import pytest

from swarmd import api
from swarmd.errors import NotLeaderError, SwarmError, UnavailableError
from swarmd.store import Created, Deleted, Row, Select, Store, Updated
from swarmd.store.quota import QuotaUsage
from tests.integration.etcd.conftest import make_store
from tests.integration.etcd.stores import (
    create,
    get_lease_id,
    names,
    relabel,
    run_follower,
    wait_for,
)
from tests.support.servers.etcd import Quorum

# ruff: noqa: SIM117 - nested blocks show the lifetime of each manager
pytestmark = pytest.mark.timeout(120)


def remove(name: str):
    return lambda tx: tx.configs.delete(f"id-{name}")


async def test_followers_see_commits_in_order(quorum: Quorum):
    async with make_store(quorum.members[0]) as first, make_store(quorum.members[1]) as second:
        async with first.lead():
            async with run_follower(second), second.watch(Select(api.Config)) as watcher:
                await first.update(create("a"))
                await first.update(relabel("a", "1"))
                await first.update(remove("a"))
                event_types: list[type] = []
                async with asyncio.timeout(60):
                    while Deleted not in event_types:
                        event_types += [type(event) for event in await watcher.next()]
            kinds = [kind for kind in event_types if kind in {Created, Updated, Deleted}]
            assert [Created, Updated, Deleted] == kinds
            assert first.version == second.version


async def test_follower_counts_writes_toward_its_quota(quorum: Quorum):
    """Otherwise, a new leader would exceed the quota before its next measurement."""
    async with make_store(quorum.members[0]) as first, make_store(quorum.members[1]) as second:
        second.quota_usage = QuotaUsage(quota=1_000_000)
        async with first.lead(), run_follower(second):
            await first.update(create("a", bytes(100_000)))
            await wait_for(second, first.version)
        assert 100_000 < second.quota_usage.used < 101_000


async def test_follower_rejects_writes(quorum: Quorum):
    async with make_store(quorum.members[0]) as first, make_store(quorum.members[1]) as second:
        async with first.lead():
            with pytest.raises(NotLeaderError):
                await second.update(create("a"))


async def test_new_leader_has_all_acknowledged_writes(quorum: Quorum):
    async with make_store(quorum.members[0]) as first, make_store(quorum.members[1]) as second:
        async with first.lead():
            await first.batch([create(f"n{number}") for number in range(500)])
        async with second.lead():
            assert 500 == len(second.view().configs)
            await second.update(create("after"))
        async with make_store(quorum.members[2]) as third:
            assert 501 == len(third.view().configs)


async def test_older_manager_preserves_unknown_kinds(quorum: Quorum):
    async with make_store(quorum.members[0]) as newer, make_store(quorum.members[1]) as older:
        async with newer.lead():
            async with run_follower(older):
                row = Row("sidecar", "s1", newer.version + 1, b"opaque data")
                await newer._backend.commit(row.version, [row])
                await wait_for(older, row.version)
                assert [row] == older.unknown_rows
        async with older.lead():
            await older.update(create("after"))
        async with make_store(quorum.members[2]) as third:
            assert [row] == third.unknown_rows


async def test_deposed_leader_cannot_write(quorum: Quorum):
    async with make_store(quorum.members[0]) as first, make_store(quorum.members[1]) as second:
        async with first.lead():
            await first.update(create("before"))
            # Simulate a long suspension between checking the lease and sending a write.
            send, suspended, resumed = first._backend._send, asyncio.Event(), asyncio.Event()

            async def send_late(*args):
                suspended.set()
                await resumed.wait()
                return await send(*args)

            first._backend._send = send_late
            writing = asyncio.create_task(first.update(create("mine")))
            await suspended.wait()
            revoke = first._backend._client.revoke  # type: ignore[attr-defined]
            await revoke(await get_lease_id(first))
            async with second.lead():
                resumed.set()
                with pytest.raises(UnavailableError, match="no longer the leader"):
                    await writing
                assert first.lease.lost.is_set()
                await second.update(create("theirs"))
                assert ["before", "theirs"] == names(second)


async def test_writes_wait_for_etcd_election(quorum: Quorum):
    async with make_store(quorum.members[0], seconds=10) as store, store.lead():
        for member in quorum.members[1:]:
            member.freeze()
        writing = asyncio.create_task(store.update(create("a")))
        done, _ = await asyncio.wait([writing], timeout=1.5)
        assert not done
        for member in quorum.members[1:]:
            member.signal(signal.SIGCONT)
        await asyncio.wait_for(writing, 20)
        assert ["a"] == names(store)


async def test_retry_after_lost_response_commits_once(quorum: Quorum):
    async with make_store(quorum.members[0]) as store, store.lead():
        client = store._backend._client  # type: ignore[attr-defined]
        txn, lost = client.txn, []

        async def lossy(request, seconds):
            response = await txn(request, seconds)
            if not lost:
                lost.append(response)
                raise UnavailableError("the response was lost")
            return response

        client.txn = lossy
        config = await store.update(create("a"))
        await store.update(relabel("a", "1"))
        assert (1, 2) == (config.meta.version.index, store.version)


async def test_dropped_write_is_retried_before_lease_expires(quorum: Quorum):
    async with make_store(quorum.members[0], seconds=60) as store, store.lead():
        client = store._backend._client  # type: ignore[attr-defined]
        txn, lost = client.txn, []

        async def dropped(request, seconds):
            if not lost:  # etcd can silently drop a request when its Raft leader changes
                lost.append(request)
                await asyncio.sleep(seconds)
                raise UnavailableError("Deadline Exceeded")
            return await txn(request, seconds)

        client.txn = dropped
        async with asyncio.timeout(60):
            await store.update(create("a"))
        assert ["a"] == names(store)


async def test_isolated_leader_loses_lease_before_another_is_elected(quorum: Quorum):
    async with make_store(quorum.members[0]) as first, make_store(quorum.members[1]) as second:
        async with first.lead():
            quorum.members[0].freeze()
            async with asyncio.timeout(30), second.lead():
                assert not first.lease.held
            quorum.members[0].signal(signal.SIGCONT)


async def test_follower_reloads_after_compaction(quorum: Quorum):
    async with make_store(quorum.members[0]) as first, make_store(quorum.members[1]) as second:
        async with first.lead():
            await first.batch([create("a"), create("b")])
            await first.update(remove("a"))
            _, revision = await first._backend._client.get(b"leader")  # type: ignore[attr-defined]
            await first._backend._client.compact(revision)  # type: ignore[attr-defined]
            async with run_follower(second):
                await wait_for(second, first.version)
            assert ["b"] == names(second)


async def test_values_are_encrypted_on_disk(quorum: Quorum):
    async with make_store(quorum.members[0]) as store, store.lead():
        await store.update(create("a", b"the-secret-payload"))
    data = b"".join(
        path.read_bytes() for path in quorum.members[0].directory.rglob("*") if path.is_file()
    )
    assert b"the-secret-payload" not in data
    assert b"store/objects/config/id-a" in data


async def test_acknowledged_writes_survive_killing_all_members(quorum: Quorum):
    async with make_store(quorum.members[0]) as store, store.lead():
        acknowledged = []
        writing = asyncio.create_task(write_until_error(store, acknowledged))
        await wait_for(store, 50)
        quorum.kill()
        writing.cancel()
    for member in quorum.members:
        member.start()
    await quorum.wait_ready()
    async with make_store(quorum.members[2]) as store:
        assert set() == set(acknowledged) - set(names(store))


async def write_until_error(store: Store, acknowledged: list[str]) -> None:
    number = 0
    while True:
        try:
            await store.update(create(f"n{number}"))
        except SwarmError:
            return
        acknowledged.append(f"n{number}")
        number += 1
