"""What other managers ask of this one: to join, and where everyone is."""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.protos.quorum_pb2 import (
    JoinQuorumRequest,
    JoinQuorumResponse,
    MeetRequest,
    MeetResponse,
)
from swarmd.api.protos.quorum_pb2_grpc import QuorumServicer as Generated
from swarmd.errors import (
    FailedPreconditionError,
    InvalidArgumentError,
    NotFoundError,
    UnavailableError,
)
from swarmd.rpc.authorize import get_caller
from swarmd.state.quorum_file import FORCED
from swarmd.store import Store, WriteTx, by
from workers.manager.addresses import accepts_connections, replace_loopback
from workers.manager.quorum.addresses import AddressBook
from workers.manager.quorum.members import Membership

ShareStore = Callable[[], Awaitable[tuple[Membership, Sequence[bytes]]]]
RecordKeys = Callable[[int, Sequence[bytes]], Awaitable[None]]
ResolveAddress = Callable[[str], Awaitable[str]]
_LAST_PORT: Final = 65_535


class JoinHandler:
    """Takes managers in, one at a time.

    `share` sees to it that the store is one that another manager can join: it gives who keeps the
    members and the data keys then, or raises UnavailableError while the store moves. `tell` has the
    quorum know which of these keys a new member, by etcd's number, is given. `found` says where one
    at that address finds this manager.
    """

    def __init__(
        self,
        store: Store,
        book: AddressBook,
        share: ShareStore,
        tell: RecordKeys,
        found: ResolveAddress,
    ) -> None:
        self._tell = tell
        self._found = found
        self._store = store
        self._book = book
        self._share = share
        self._one_by_one = asyncio.Lock()

    async def admit(self, node_id: str, addr: str, etcd: str = "") -> JoinQuorumResponse:
        """Every member's address, and the data key; empty if the node is now a worker.

        One that is a member already has lost what it had as one: it begins anew.
        """
        if self._book.file is not None and self._book.file.start == FORCED:
            raise UnavailableError("this manager has just become the only one: try again")
        async with self._one_by_one:
            if self._is_worker(node_id):
                return JoinQuorumResponse(demoted=True)
            if reason := self._why_too_old(node_id, etcd):
                raise FailedPreconditionError(reason)
            membership, _ = await self._share()
            if not await accepts_connections(addr):  # its vote would cost the quorum
                raise UnavailableError(
                    f"the leader cannot reach this manager at {addr}: open that port, or"
                    " start this one with --advertise-remote-api and the address where it is found"
                )
            await self._store.update(lambda tx: _found_at(tx, node_id, addr))
            members = await membership.add(node_id, self._away())
            _, keys = await self._share()  # as of now: from here on it counts as a member
            await self._tell(members[node_id].member_id, keys)
        own = await self._found(addr)
        return JoinQuorumResponse(members=self._addresses(members, own), data_keys=keys)

    async def check_member(self, node_id: str, addr: str) -> JoinQuorumResponse:
        """The standing of a former or present member: whether it still is one."""
        if self._is_worker(node_id):
            return JoinQuorumResponse(demoted=True)
        membership, keys = await self._share()
        members = await membership.members()
        own = await self._found(addr)
        if node_id not in members:
            return JoinQuorumResponse(members=self._addresses(members, own))
        await self._store.update(lambda tx: _found_at(tx, node_id, addr))
        return JoinQuorumResponse(members=self._addresses(members, own), data_keys=keys)

    def _why_too_old(self, node_id: str, etcd: str) -> str:
        """etcd takes such a member in, which then ends again and again."""
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        return nodes.why_too_old(etcd, [one for one in managers if one.id != node_id])

    def _away(self) -> set[str]:
        """Managers that do not answer, as far as it is known yet."""
        down = api.RaftMemberStatus.Reachability.UNREACHABLE
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        return {one.id for one in managers if one.manager_status.reachability == down}

    def _is_worker(self, node_id: str) -> bool:
        """Raises UnavailableError while the node is between the two roles."""
        node = self._store.view().nodes.get(node_id)
        if node is None:
            raise NotFoundError("node", node_id)
        if node.role == api.NodeRole.WORKER:
            return True
        if node.spec.desired_role == api.NodeRole.WORKER:
            raise UnavailableError(f"node {node_id} is being demoted: try again")
        return False

    def _addresses(self, members: Collection[str], own: str) -> dict[str, str]:
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        known = {**self._book.members, **{one.id: one.manager_status.addr for one in managers}}
        if self._book.file is not None and own:
            known[self._book.file.node_id] = own
        return {name: known.get(name, "") for name in members}


class QuorumServicer(Generated):
    """`joins` is None while this manager has no quorum itself."""

    def __init__(self, book: AddressBook, joins: JoinHandler | None = None) -> None:
        self._book = book
        self._joins = joins

    async def Join(self, request: JoinQuorumRequest, context: Any) -> JoinQuorumResponse:
        """The caller's node is a manager by its certificate; the leader knows what it is now."""
        _check_address(request.addr)
        if self._joins is None:
            raise UnavailableError("this manager has no quorum: try another one")
        calls = get_caller(context)
        addr = replace_loopback(request.addr, calls.remote_addr)
        if request.member:
            return await self._joins.check_member(calls.node_id, addr)
        return await self._joins.admit(calls.node_id, addr, request.etcd)

    async def Meet(self, request: MeetRequest, context: Any) -> MeetResponse:
        """Remember where the caller is, and say where the others are."""
        _check_address(request.addr)
        calls = get_caller(context)
        await self._book.update_addresses(
            {calls.node_id: replace_loopback(request.addr, calls.remote_addr)}
        )
        own_id = self._book.file.node_id if self._book.file is not None else ""
        return MeetResponse(members=dict(self._book.members), node_id=own_id)


def _found_at(tx: WriteTx, node_id: str, addr: str) -> None:
    node = tx.nodes.copy(node_id)
    if node.manager_status.addr != addr:
        node.manager_status.addr = addr
        tx.nodes.update(node)


def _check_address(addr: str) -> None:
    host, _, port = addr.rpartition(":")
    if not host or not port.isdecimal() or not 0 < int(port) <= _LAST_PORT:
        raise InvalidArgumentError(f"addr: {addr!r} is not HOST:PORT")
