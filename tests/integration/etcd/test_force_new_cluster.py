"""Tests that forcing a new cluster from one surviving etcd member loses no data."""

import asyncio
import contextlib
import shutil
import signal
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from swarmd.api.protos import etcd_pb2 as etcd
from swarmd.api.protos import raftpb_pb2 as raftpb
from swarmd.api.protos.raftlog_pb2 import LogHardState
from swarmd.errors import UnavailableError
from swarmd.store.etcd import EtcdClient, wal
from tests.support.servers.etcd import Member, Quorum
from workers.etcd import wal_recovery

pytestmark = pytest.mark.timeout(120)
WRITES = 20


@asynccontextmanager
async def connect(member: Member) -> AsyncIterator[EtcdClient]:
    client = EtcdClient(member.socket)
    try:
        yield client
    finally:
        await client.close()


async def write(client: EtcdClient, key: bytes) -> None:
    """Write a key and wait for the acknowledgement."""
    put = etcd.RequestOp(request_put=etcd.PutRequest(key=key, value=b"v"))
    await client.txn(etcd.TxnRequest(success=[put]), 30)


async def read_keys(member: Member) -> list[bytes]:
    async with connect(member) as client:
        response = await client.get_page(b"k", b"k", 0, 1000)
    return [entry.key for entry in response.kvs]


async def reduce_to_two(quorum: Quorum) -> tuple[Member, Member]:
    """Kill one member, so that every write needs both others. Return (leader, follower)."""
    first, second, third = quorum.members
    third.kill()
    async with connect(first) as client:
        while not await has_quorum(client):  # noqa: ASYNC110 - etcd must be polled
            await asyncio.sleep(0.05)
        status = await client.call(client.maintenance.Status, etcd.StatusRequest())
    is_leader = status.leader == status.header.member_id
    return (first, second) if is_leader else (second, first)


async def has_quorum(client: EtcdClient) -> bool:
    """Return whether a linearizable read succeeds, which it does not during an election."""
    with contextlib.suppress(UnavailableError):
        await client.get(b"any")
        return True
    return False


async def write_and_kill(survivor: Member, leader: Member) -> list[bytes]:
    """Write keys, kill both members right after the last acknowledgement, and return the keys."""
    keys = [b"k%03d" % number for number in range(WRITES)]
    async with connect(leader) as client:
        for key in keys:
            await write(client, key)
        for member in (survivor, leader):
            member.signal(signal.SIGKILL)
    for member in (survivor, leader):
        member.kill()
    return keys


def forget_last_commit(member: Member) -> None:
    """Leave a member as if it was killed before it saved that its last entry is committed.

    This is the usual result of a kill, but a member that was fast enough has saved it.
    """
    log = wal_recovery.read(member.wal_dir)
    state = LogHardState(term=log.state.term, vote=log.state.vote, commit=log.last_index - 1)
    wal.append(log.end, [(wal.STATE, state.SerializeToString())])
    (member.wal_dir.parent / "snap" / "db").unlink()  # etcd rebuilds it from the log


async def test_recovery_keeps_acknowledged_writes_that_etcd_would_drop(
    quorum: Quorum, tmp_path: Path
) -> None:
    leader, survivor = await reduce_to_two(quorum)
    keys = await write_and_kill(survivor, leader)
    forget_last_commit(survivor)
    shutil.copytree(survivor.directory / "data", tmp_path / "data")
    survivor.start("--force-new-cluster")
    dropped = set(keys) - set(await read_keys(survivor))
    survivor.kill()
    shutil.rmtree(survivor.directory / "data")
    shutil.copytree(tmp_path / "data", survivor.directory / "data")

    wal_recovery.commit_all(wal_recovery.read(survivor.wal_dir))
    survivor.start("--force-new-cluster")
    assert keys == await read_keys(survivor)
    assert {keys[-1]} <= dropped  # otherwise recovery was not needed
    async with connect(survivor) as client:
        members = await client.call(client.cluster.MemberList, etcd.MemberListRequest())
        await write(client, b"k999")
    assert [survivor.name] == [member.name for member in members.members]
    survivor.kill()
    survivor.start()  # a normal restart
    assert [*keys, b"k999"] == await read_keys(survivor)


async def test_pending_removal_of_survivor_is_ignored(single_member: Member) -> None:
    async with connect(single_member) as client:
        await write(client, b"k000")
    single_member.kill()
    log = wal_recovery.read(single_member.wal_dir)
    change = raftpb.ConfChange(id=0, type=raftpb.ConfChangeRemoveNode, node_id=log.owner)
    entry = raftpb.Entry(
        Type=raftpb.EntryConfChange,
        Term=log.state.term,
        Index=log.last_index + 1,
        Data=change.SerializeToString(),
    )
    wal.append(log.end, [(wal.ENTRY, entry.SerializeToString())])
    wal_recovery.commit_all(wal_recovery.read(single_member.wal_dir))
    single_member.start("--force-new-cluster")
    assert [b"k000"] == await read_keys(single_member)


async def test_surviving_learner_becomes_voter(single_member: Member, etcd_root: Path) -> None:
    learner = Member(etcd_root, "m1", [single_member.name, "m1"])
    (single_member.directory / "m1:0").symlink_to(learner.directory / "m1:0")
    try:
        async with connect(single_member) as client:
            request = etcd.MemberAddRequest(peerURLs=["unix://m1:0"], isLearner=True)
            await client.call(client.cluster.MemberAdd, request, 30)
            learner.start("--initial-cluster-state", "existing")
            await write(client, b"k000")
            while await measure_lag(learner, client):  # noqa: ASYNC110 - etcd must be polled
                await asyncio.sleep(0.05)
        single_member.kill()
        learner.kill()
        wal_recovery.commit_all(wal_recovery.read(learner.wal_dir))
        learner.start("--force-new-cluster")
        async with connect(learner) as client:
            await write(client, b"k001")
        assert [b"k000", b"k001"] == await read_keys(learner)
    finally:
        learner.kill()


async def measure_lag(member: Member, leader: EtcdClient) -> int:
    """Return how many entries the member is behind the leader."""
    async with connect(member) as client:
        member_status = await client.call(client.maintenance.Status, etcd.StatusRequest(), 30)
    leader_status = await leader.call(leader.maintenance.Status, etcd.StatusRequest())
    return int(leader_status.raftIndex - member_status.raftAppliedIndex)
