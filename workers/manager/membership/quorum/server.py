"""The Quorum service, which other managers call to join and to exchange addresses."""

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
from workers.manager.membership.addresses import accepts_connections, replace_loopback
from workers.manager.membership.quorum.addresses import AddressBook
from workers.manager.membership.quorum.members import Membership

ShareStore = Callable[[], Awaitable[tuple[Membership, Sequence[bytes]]]]
RecordKeys = Callable[[int, Sequence[bytes]], Awaitable[None]]
ResolveAddress = Callable[[str], Awaitable[str]]
_MAX_PORT: Final = 65_535


class JoinHandler:
    """A handler that admits new managers one at a time.

    `share_store` returns the membership client and the data keys, or raises UnavailableError while
    the store is being migrated. `record_keys` stores which keys an etcd member was sent.
    `resolve_address` returns this manager's address as seen from a peer address.
    """

    def __init__(
        self,
        store: Store,
        book: AddressBook,
        share_store: ShareStore,
        record_keys: RecordKeys,
        resolve_address: ResolveAddress,
    ) -> None:
        self._record_keys = record_keys
        self._resolve_address = resolve_address
        self._store = store
        self._book = book
        self._share_store = share_store
        self._lock = asyncio.Lock()

    async def admit(self, node_id: str, addr: str, etcd: str = "") -> JoinQuorumResponse:
        """Add a learner and return the members' addresses and the data keys.

        A demoted node gets neither. An existing member has lost its data and is added again.
        """
        if self._book.file is not None and self._book.file.start == FORCED:
            raise UnavailableError("this manager is still applying --force-new-cluster: try again")
        async with self._lock:
            if self._is_worker(node_id):
                return JoinQuorumResponse(demoted=True)
            if reason := self._why_too_old(node_id, etcd):
                raise FailedPreconditionError(reason)
            membership, _ = await self._share_store()
            if not await accepts_connections(addr):  # an unreachable voter could break the quorum
                raise UnavailableError(
                    f"the leader cannot reach this manager at {addr}: open that port, or set"
                    " --advertise-remote-api to a reachable address"
                )
            await self._store.update(lambda tx: _set_address(tx, node_id, addr))
            members = await membership.add(node_id, self._unreachable_managers())
            # the keys may have changed before the member was added
            _, keys = await self._share_store()
            await self._record_keys(members[node_id].member_id, keys)
        own_address = await self._resolve_address(addr)
        return JoinQuorumResponse(members=self._addresses(members, own_address), data_keys=keys)

    async def check_member(self, node_id: str, addr: str) -> JoinQuorumResponse:
        """Return the current members, and the data keys if the node is one of them."""
        if self._is_worker(node_id):
            return JoinQuorumResponse(demoted=True)
        membership, keys = await self._share_store()
        members = await membership.members()
        own_address = await self._resolve_address(addr)
        if node_id not in members:
            return JoinQuorumResponse(members=self._addresses(members, own_address))
        await self._store.update(lambda tx: _set_address(tx, node_id, addr))
        return JoinQuorumResponse(members=self._addresses(members, own_address), data_keys=keys)

    def _why_too_old(self, node_id: str, etcd: str) -> str:
        """Return why the node's etcd is too old, if it is. It would join and then crash-loop."""
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        return nodes.why_too_old(etcd, [node for node in managers if node.id != node_id])

    def _unreachable_managers(self) -> set[str]:
        """Return the managers that are known to be unreachable."""
        down = api.RaftMemberStatus.Reachability.UNREACHABLE
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        return {node.id for node in managers if node.manager_status.reachability == down}

    def _is_worker(self, node_id: str) -> bool:
        """Return whether the node is a worker. Raises UnavailableError during a demotion."""
        node = self._store.view().nodes.get(node_id)
        if node is None:
            raise NotFoundError("node", node_id)
        if node.role == api.NodeRole.WORKER:
            return True
        if node.spec.desired_role == api.NodeRole.WORKER:
            raise UnavailableError(f"node {node_id} is being demoted: try again")
        return False

    def _addresses(self, members: Collection[str], own_address: str) -> dict[str, str]:
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        known = {**self._book.members, **{node.id: node.manager_status.addr for node in managers}}
        if self._book.file is not None and own_address:
            known[self._book.file.node_id] = own_address
        return {name: known.get(name, "") for name in members}


class QuorumServicer(Generated):
    """The Quorum servicer. `joins` is None while this manager has no quorum."""

    def __init__(self, book: AddressBook, joins: JoinHandler | None = None) -> None:
        self._book = book
        self._joins = joins

    async def Join(self, request: JoinQuorumRequest, context: Any) -> JoinQuorumResponse:
        """Admit the caller or check its membership, based on its current role in the store."""
        _check_address(request.addr)
        if self._joins is None:
            raise UnavailableError("this manager has no quorum: try another one")
        peer = get_caller(context)
        addr = replace_loopback(request.addr, peer.remote_addr)
        if request.member:
            return await self._joins.check_member(peer.node_id, addr)
        return await self._joins.admit(peer.node_id, addr, request.etcd)

    async def Meet(self, request: MeetRequest, context: Any) -> MeetResponse:
        """Record the caller's address and return the addresses of all members."""
        _check_address(request.addr)
        peer = get_caller(context)
        await self._book.update_addresses(
            {peer.node_id: replace_loopback(request.addr, peer.remote_addr)}
        )
        own_id = self._book.file.node_id if self._book.file is not None else ""
        return MeetResponse(members=dict(self._book.members), node_id=own_id)


def _set_address(tx: WriteTx, node_id: str, addr: str) -> None:
    node = tx.nodes.copy(node_id)
    if node.manager_status.addr != addr:
        node.manager_status.addr = addr
        tx.nodes.update(node)


def _check_address(addr: str) -> None:
    host, _, port = addr.rpartition(":")
    if not host or not port.isdecimal() or not 0 < int(port) <= _MAX_PORT:
        raise InvalidArgumentError(f"addr: {addr!r} is not HOST:PORT")
