"""Fixtures that run real etcd clusters."""

import random
import tempfile
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import pytest

from swarmd.common.clock import SystemClock
from swarmd.security.encryption import RecordCipher
from swarmd.store import Store
from swarmd.store.etcd import EtcdBackend, EtcdClient, EtcdLease
from tests.support.servers.etcd import Member, Quorum, skip_reason

OpenStore = Callable[[Member], Store]


@pytest.fixture
def etcd_root() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="swd") as root:  # a socket's path must be short
        yield Path(root)


@pytest.fixture
async def quorum(etcd_root: Path) -> AsyncIterator[Quorum]:
    if skip_reason():
        pytest.skip(skip_reason())
    quorum = Quorum(etcd_root, 3)
    try:
        await quorum.wait_ready()
        yield quorum
    finally:
        quorum.kill()


@pytest.fixture
def single_member(etcd_root: Path) -> Iterator[Member]:
    """Yield the member of a single-member cluster."""
    if skip_reason():
        pytest.skip(skip_reason())
    quorum = Quorum(etcd_root, 1)
    yield quorum.members[0]
    quorum.kill()


def make_store(member: Member, seconds: int = 2) -> Store:
    """Create a store on this member, using its name as the node ID and `seconds` as the TTL."""
    clock, rng = SystemClock(), random.Random(0)
    client = EtcdClient(member.socket)
    lease = EtcdLease(client, member.name, seconds, clock, rng)
    cipher = RecordCipher(b"k" * 32, Path("swarm-node.key"))
    return Store(EtcdBackend(client, lease, cipher, clock, rng), clock)
