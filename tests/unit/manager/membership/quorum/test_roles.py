"""Tests for promotion and demotion, and their protection of the quorum."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import pytest

from swarmd import api
from swarmd.errors import UnavailableError
from swarmd.state.quorum_file import FORCED, QuorumFile
from swarmd.state.state_dir import StateDir
from swarmd.store import MemoryBackend, Store
from swarmd.store.backend import AlwaysHeld
from tests.fakes.clock import FakeClock
from tests.support.objects import builders
from tests.support.objects.store_helpers import add, edit
from workers.manager.membership.quorum.addresses import AddressBook
from workers.manager.membership.quorum.forced import ForcedClusterCleanup
from workers.manager.membership.quorum.members import Member, MemberReconciler
from workers.manager.membership.quorum.roles import RoleManager

MANAGER, WORKER = api.NodeRole.MANAGER, api.NodeRole.WORKER


class FakeMembership:
    """A member list that fails `failures` times and awaits `on_list` before responding."""

    def __init__(self, *names: str) -> None:
        self.names = list(names)
        self.failures = 0
        self.on_list: Callable[[], Any] = asyncio.Event().set

    async def members(self) -> dict[str, Member]:
        if self.failures:
            self.failures -= 1
            raise UnavailableError("etcd is unavailable")
        if pending := self.on_list():
            await pending
        return {name: Member(name, number, False) for number, name in enumerate(self.names)}

    async def remove(self, member: Member) -> None:
        self.names.remove(member.node_id)

    async def transfer_raft_leadership(self, others: object) -> None:
        pass

    async def wait_for_handover(self, node_id: str) -> None:
        pass


class NoKeys:
    """A stand-in for SharedKeys without a key record."""

    record = None

    async def get_member_keys(self) -> dict[int, frozenset[str]]:
        return {}


class Lease(AlwaysHeld):
    resigned = False

    def step_down(self) -> None:
        self.resigned = True


def manager(name: str, *, up: bool = True, **fields: Any) -> api.Node:
    node = builders.node(name, role=MANAGER, id=name, **fields)
    reachability = api.RaftMemberStatus.Reachability
    node.manager_status.reachability = reachability.REACHABLE if up else reachability.UNREACHABLE
    return node


@asynccontextmanager
async def run_as_leader(
    *nodes: api.Node,
) -> AsyncIterator[tuple[Store, FakeClock, FakeMembership, Lease]]:
    clock, backend, lease = FakeClock(), MemoryBackend(), Lease()
    backend.lease = lease
    async with Store(backend, clock) as store:
        await add(store, *nodes)
        members = FakeMembership(*(member.id for member in nodes if member.role == MANAGER))
        running = asyncio.create_task(RoleManager(store, members, "a", clock).run())
        await settle()
        yield store, clock, members, lease
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def settle() -> None:
    for _ in range(50):
        await asyncio.sleep(0)


async def set_desired_role(store: Store, name: str, role: api.NodeRole.ValueType) -> None:
    def change(node: api.Node) -> None:
        node.spec.desired_role = role

    await edit(store, store.view().nodes.get(name), change)
    await settle()


def role(store: Store, name: str) -> api.NodeRole.ValueType:
    node = store.view().nodes.get(name)
    assert node is not None
    return node.role


async def test_demoted_manager_leaves_quorum():
    async with run_as_leader(manager("a"), manager("b"), manager("c")) as (store, _, members, _):
        await set_desired_role(store, "b", WORKER)
        assert (["a", "c"], WORKER) == (members.names, role(store, "b"))
        assert not store.view().nodes.get("b").HasField("manager_status")


async def test_failed_demotion_is_retried_on_timer():
    async with run_as_leader(manager("a"), manager("b"), manager("c")) as (
        store,
        clock,
        members,
        _,
    ):
        members.failures = 1
        await set_desired_role(store, "b", WORKER)
        assert MANAGER == role(store, "b")
        clock.advance(seconds=5)
        await settle()
        assert WORKER == role(store, "b")


async def test_promotion_during_member_listing_cancels_demotion():
    async with run_as_leader(manager("a"), manager("b"), manager("c")) as (store, _, members, _):
        listed = asyncio.Event()
        members.on_list = listed.wait
        await set_desired_role(store, "b", WORKER)
        await set_desired_role(store, "b", MANAGER)
        listed.set()
        await settle()
        assert (["a", "b", "c"], MANAGER) == (members.names, role(store, "b"))


async def test_demoted_leader_waits_for_reachable_successors():
    nodes = manager("a"), manager("b", up=False), manager("c", up=False)
    async with run_as_leader(*nodes) as (store, clock, _, lease):
        await set_desired_role(store, "a", WORKER)
        assert not lease.resigned
        for name in ("b", "c"):
            status = manager(name).manager_status
            node = store.view().nodes.get(name)
            await edit(
                store, node, lambda member, status=status: member.manager_status.CopyFrom(status)
            )
        clock.advance(seconds=5)
        await settle()
        assert lease.resigned


async def test_demotion_that_breaks_quorum_is_deferred():
    nodes = manager("a"), manager("b"), manager("c", up=False)
    async with run_as_leader(*nodes) as (store, _, members, _):
        await set_desired_role(store, "b", WORKER)
        assert (["a", "b", "c"], MANAGER) == (members.names, role(store, "b"))


@pytest.mark.parametrize(("names", "resigned"), [(("a", "b"), True), (("a",), False)])
async def test_force_demoted_leader_resigns_unless_it_is_only_member(names, resigned):
    leader = manager("a")
    leader.role = leader.spec.desired_role = WORKER
    async with run_as_leader(leader, manager("b")) as (store, clock, members, lease):
        members.names = list(names)
        reconciler = asyncio.create_task(
            MemberReconciler(store, members, NoKeys(), "a", clock).run()
        )
        await settle()
        assert resigned == lease.resigned
        reconciler.cancel()


async def test_force_new_cluster_cancels_own_demotion(tmp_path: Path):
    state_dir = StateDir(tmp_path)
    state_dir.etcd.mkdir()
    QuorumFile(node_id="a", members={"a": "h:1"}, start=FORCED).save(state_dir.quorum)
    leader = manager("a")
    leader.spec.desired_role = WORKER
    async with Store(MemoryBackend(), FakeClock()) as store, store.lead():
        await add(store, leader, manager("b"))
        await ForcedClusterCleanup(store, AddressBook(state_dir), "a").run()
        roles = {
            member.id: (member.role, member.spec.desired_role)
            for member in store.view().nodes.find()
        }
    assert {"a": (MANAGER, MANAGER), "b": (WORKER, WORKER)} == roles
