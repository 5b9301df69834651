"""Manager addresses, which are copied to quorum.json to be available without a quorum.

Each manager is the authority on its own address and announces it to the others at startup and after
a change. Managers can therefore find each other without a quorum, as long as one of the old
addresses or --join-addr still reaches a manager.
"""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from random import Random
from typing import Final

import grpc
from grpc import aio

from swarmd import api
from swarmd.api.protos.quorum_pb2 import MeetRequest, MeetResponse
from swarmd.api.protos.quorum_pb2_grpc import QuorumStub
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import SwarmError
from swarmd.rpc.channel import dial_manager
from swarmd.security.certificates import NodeCertificates
from swarmd.state.quorum_file import QuorumFile, change
from swarmd.state.state_dir import StateDir
from swarmd.store import Store, by
from workers.manager.membership.addresses import AdvertiseAddress, is_peer_address
from workers.manager.membership.quorum.members import Membership

log = get_logger(__name__)
_CALL_TIMEOUT_SECONDS: Final = 2.0
_POLL_SECONDS: Final = 0.5


class AddressBook:
    """The cached contents of quorum.json. `file` is None on a standalone manager."""

    def __init__(self, state_dir: StateDir) -> None:
        self._path = state_dir.quorum
        self.file = QuorumFile.load(self._path)
        self._lock = asyncio.Lock()

    @property
    def members(self) -> Mapping[str, str]:
        """The members' addresses by node ID."""
        return self.file.members if self.file is not None else {}

    async def reload(self) -> None:
        """Reload the file after it was changed elsewhere."""
        self.file = await asyncio.to_thread(QuorumFile.load, self._path)

    async def update_addresses(self, addresses: Mapping[str, str]) -> None:
        """Update the addresses of known members; ignore nodes that are not members."""

        def apply(file: QuorumFile) -> QuorumFile:
            reported = {name: addr for name, addr in addresses.items() if name in file.members}
            return replace(file, members=merge_addresses({**file.members, **reported}, file))

        await self._change(apply)

    async def set_members(self, members: Mapping[str, str]) -> None:
        """Replace the member list. An empty address keeps the previous one."""

        def apply(file: QuorumFile) -> QuorumFile:
            reached = {name: addr for name, addr in file.reached.items() if name in members}
            return replace(file, members=merge_addresses(members, file), reached=reached)

        await self._change(apply)

    async def mark_started(self) -> None:
        """Record that the store is complete, so that later starts are normal starts."""
        await self._change(QuorumFile.as_started)

    async def _change(self, apply: Callable[[QuorumFile], QuorumFile]) -> None:
        async with self._lock:
            self.file = await asyncio.to_thread(change, self._path, apply)


def merge_addresses(reported: Mapping[str, str], file: QuorumFile) -> Mapping[str, str]:
    """Return the addresses to store for the reported members.

    The previous address is kept if the new one is empty or points to this manager itself.
    """
    own_address = reported.get(file.node_id) or file.members.get(file.node_id, "")

    def choose(name: str) -> str:
        known = (reported[name], file.members.get(name, ""))
        return next((addr for addr in known if addr and is_peer_address(addr, own_address)), "")

    return {name: own_address if name == file.node_id else choose(name) for name in reported}


class AddressSync:
    """A component on every manager that copies the members and addresses to quorum.json."""

    def __init__(
        self, store: Store, book: AddressBook, membership: Membership, clock: Clock
    ) -> None:
        self._store = store
        self._book = book
        self._membership = membership
        self._clock = clock
        self._seen: dict[str, str] = {}

    async def run(self) -> None:
        """Poll until cancelled, because etcd has no watch for membership changes."""
        while True:
            await self._sync()
            await self._clock.sleep(_POLL_SECONDS)

    async def _sync(self) -> None:
        managers = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        addresses = {node.id: node.manager_status.addr for node in managers}
        try:
            members = await self._membership.last_members()
        except SwarmError as error:
            log.info("cannot list the quorum members", extra=fields(reason=error))
            return
        # Only apply changes, because a direct announcement may be newer than the store.
        changed = {name: addr for name, addr in addresses.items() if addr != self._seen.get(name)}
        self._seen = addresses
        await self._book.set_members({name: changed.get(name, "") for name in members})


class AddressExchange:
    """A component that announces this manager's address until all managers have received it."""

    def __init__(
        self,
        book: AddressBook,
        own_address: AdvertiseAddress,
        certificates: Callable[[], NodeCertificates],
        *,
        seeds: tuple[str, ...] = (),
        interval: tuple[float, float],
        clock: Clock,
        rng: Random,
    ) -> None:
        """Create the exchange. `interval` is the range of the random delay between rounds."""
        self._book = book
        self._own_address = own_address
        self._certificates = certificates
        self._seeds = seeds
        self._interval = interval
        self._clock = clock
        self._rng = rng
        self._announced: dict[str, str] = {}  # peer address -> last address announced to it

    async def run(self) -> None:
        while True:
            await self._run_round()
            await self._clock.sleep(self._rng.uniform(*self._interval))

    async def _run_round(self) -> None:
        certificates = self._certificates()
        own_id, own_address = (
            certificates.identity.node_id,
            await self._own_address.refresh(*self._seeds),
        )
        expected = dict.fromkeys(self._seeds, "")
        if self._book.file is not None:
            candidates = self._book.file.candidate_addresses()
            expected |= {
                addr: name for name in candidates if name != own_id for addr in candidates[name]
            }
        self._announced = {
            addr: announced
            for addr, announced in self._announced.items()
            if announced == own_address
        }
        before = self._book.members
        # Two managers that moved at the same time can only find each other through a third, which
        # may not be up to date yet. Keep querying all managers while any is missing.
        missing = any(
            addr not in self._announced for name, addr in before.items() if name != own_id
        )
        targets = sorted(addr for addr in expected if missing or addr not in self._announced)
        if not own_address or not targets:
            return
        for addr in targets:  # the manager may have moved
            self._announced.pop(addr, None)
        responses = await asyncio.gather(
            *(exchange_addresses(addr, own_address, certificates) for addr in targets)
        )
        confirmed: dict[str, str] = {}
        secondhand: dict[str, str] = {}
        for addr, response in zip(targets, responses, strict=True):
            if response is not None:
                self._announced[addr] = own_address
                confirmed[response.node_id or expected[addr]] = addr
                secondhand |= response.members
        # Use secondhand addresses only for managers that did not respond at their last address.
        known = {name for name, addr in before.items() if addr in self._announced}
        fresh = {name: addr for name, addr in secondhand.items() if name not in known}
        # A round can take seconds, so announcements received in the meantime take precedence.
        current = self._book.members
        changed = {
            name: addr
            for name, addr in (fresh | confirmed).items()
            if current.get(name) == before.get(name)
        }
        await self._book.update_addresses({**changed, own_id: own_address})


async def exchange_addresses(
    address: str, own_address: str, certificates: NodeCertificates
) -> MeetResponse | None:
    """Announce `own_address` and return the peer's address list, or None on failure."""
    channel = dial_manager(address, certificates)
    try:
        request = MeetRequest(addr=own_address)
        return await QuorumStub(channel).Meet(request, timeout=_CALL_TIMEOUT_SECONDS)
    except (aio.AioRpcError, grpc.RpcError) as error:
        log.debug("manager did not respond", extra=fields(at=address, reason=error))
        return None
    finally:
        await channel.close(None)
