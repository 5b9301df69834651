"""Tests for acquiring and losing the leader lease on a real etcd cluster."""

import asyncio
import contextlib
from collections.abc import AsyncIterator

import pytest

from swarmd.errors import UnavailableError
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient
from swarmd.store.etcd.lease import GUARD_SOCKET
from tests.integration.etcd.conftest import make_store
from tests.integration.etcd.stores import create, get_lease_id, names
from tests.support.nodes.cluster import wait
from tests.support.servers.etcd import Member, Quorum
from workers.etcd.lease_guard import LeaseGuard

# ruff: noqa: SIM117 - nested blocks show the lifetime of each manager
pytestmark = pytest.mark.timeout(120)
_LONG_TTL = 60  # seconds; much longer than a test


@contextlib.asynccontextmanager
async def run_guard(member: Member) -> AsyncIterator[LeaseGuard]:
    client = EtcdClient(member.socket)
    guard = LeaseGuard(member.directory / GUARD_SOCKET, client)
    task = asyncio.create_task(guard.run())
    try:
        await asyncio.to_thread(wait, (member.directory / GUARD_SOCKET).exists, "its socket")
        yield guard
    finally:
        task.cancel()
        await asyncio.wait([task])
        await client.close()


async def test_closed_guard_connection_revokes_lease(quorum: Quorum):
    member = quorum.members[0]
    async with (
        run_guard(member),
        make_store(member, _LONG_TTL) as first,
        make_store(quorum.members[1]) as second,
    ):
        async with first.lead():
            await first.update(create("a"))
            _, manager = await asyncio.open_unix_connection(member.directory / GUARD_SOCKET)
            manager.write(b"%d\n" % await get_lease_id(first))
            await manager.drain()
            manager.close()  # as the kernel does for a process that was killed
            async with asyncio.timeout(60), second.lead():
                assert ["a"] == names(second)


async def test_lease_is_registered_again_after_guard_restarts(quorum: Quorum):
    member, received = quorum.members[0], asyncio.Queue[bytes]()

    async def on_connect(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.put_nowait(await reader.readline())
        writer.close()  # simulate a killed etcd subprocess

    server = await asyncio.start_unix_server(on_connect, member.directory / GUARD_SOCKET)
    async with server, asyncio.timeout(60), make_store(member) as store, store.lead():
        lease = await get_lease_id(store)
        assert [lease, lease] == [int(await received.get()) for _ in range(2)]


async def test_guard_waits_for_lease_release(quorum: Quorum):
    member = quorum.members[0]
    async with run_guard(member) as guard, make_store(member, _LONG_TTL) as store:
        async with store.lead():
            await asyncio.to_thread(wait, lambda: guard._connections, "its lease")
            with pytest.raises(TimeoutError):
                async with asyncio.timeout(0.2):
                    await guard.wait_released()
        async with asyncio.timeout(60):
            await guard.wait_released()


async def test_candidates_are_notified_of_leader_changes(quorum: Quorum):
    async with make_store(quorum.members[0]) as first, make_store(quorum.members[1]) as second:
        async with first.lead():
            campaign = asyncio.create_task(lead_until_cancelled(second))
            async with asyncio.timeout(60):
                await second.lease.wait_changed()  # type: ignore[attr-defined]
            assert "m0" == second.lease.leader  # type: ignore[attr-defined]
        async with asyncio.timeout(60):
            while second.lease.leader != "m1":  # type: ignore[attr-defined]
                await second.lease.wait_changed()  # type: ignore[attr-defined]
        campaign.cancel()
        await asyncio.wait([campaign])


async def lead_until_cancelled(store: Store) -> None:
    async with store.lead():
        await asyncio.get_running_loop().create_future()


async def test_expired_lease_is_not_held(quorum: Quorum):
    async with make_store(quorum.members[0]) as store:
        async with store.lead():
            assert store.lease.held
            keepalive = store.lease._keepalive  # type: ignore[attr-defined]
            keepalive.stop()
            keepalive._expires_at = 0.0  # simulate resuming from a suspension, before any task runs
            assert not store.lease.held


async def test_election_succeeds_despite_lost_response(quorum: Quorum):
    async with make_store(quorum.members[0], _LONG_TTL) as store:
        client = store._backend._client  # type: ignore[attr-defined]
        txn, lost = client.txn, []

        async def lossy(request, seconds):
            response = await txn(request, seconds)
            if not lost:
                lost.append(response)
                raise UnavailableError("the response was lost")
            return response

        client.txn = lossy
        async with asyncio.timeout(60), store.lead():
            assert lost[0].succeeded
            await store.update(create("a"))


async def test_slow_election_succeeds_with_the_configured_lease(quorum: Quorum):
    async with make_store(quorum.members[0]) as store:
        client = store._backend._client  # type: ignore[attr-defined]
        grant, txn, ttls = client.grant, client.txn, []

        async def flaky_grant(ttl, seconds):
            ttls.append(ttl)
            if len(ttls) <= 2:
                raise UnavailableError("no leader")
            return await grant(ttl, seconds)

        async def slow_txn(request, seconds):
            await asyncio.sleep(3)  # longer than the lease
            return await txn(request, seconds)

        client.grant, client.txn = flaky_grant, slow_txn
        async with asyncio.timeout(60), store.lead():
            await store.update(create("a"))
        assert {2} == set(ttls)


async def test_manager_does_not_wait_for_the_lease_of_its_last_term(quorum: Quorum):
    async with make_store(quorum.members[0], 3600) as store:
        client = store._backend._client  # type: ignore[attr-defined]
        revoke = client.revoke

        async def fail(lease):
            raise UnavailableError("no quorum")

        async with store.lead():
            client.revoke = fail
        client.revoke = revoke
        async with asyncio.timeout(60), store.lead():
            await store.update(create("a"))
