"""Where each manager is found: in the store, and in quorum.json, which needs no quorum to be read.

A manager's own word on its address counts, and it says it to all others when it starts, and when
its address changes. So it is found again without a quorum, and all of them as long as one of the
old addresses, or of --join-addr, still leads to a manager.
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
from swarmd.clock import Clock
from swarmd.errors import SwarmError
from swarmd.logs import fields, get_logger
from swarmd.rpc.channel import dial_manager
from swarmd.security.certificates import NodeCertificates
from swarmd.state.quorum_file import QuorumFile, change
from swarmd.state.state_dir import StateDir
from swarmd.store import Store, by
from workers.manager.addresses import AdvertiseAddress, is_peer_address
from workers.manager.quorum.members import Membership

log = get_logger(__name__)
_MEET_SECONDS: Final = 2.0
_LOOK_SECONDS: Final = 0.5


class AddressBook:
    """quorum.json, as this process has it; None on a manager that keeps the store alone."""

    def __init__(self, state_dir: StateDir) -> None:
        self._path = state_dir.quorum
        self.file = QuorumFile.load(self._path)
        self._writing = asyncio.Lock()

    @property
    def members(self) -> Mapping[str, str]:
        """Addresses by node id."""
        return self.file.members if self.file is not None else {}

    async def reload(self) -> None:
        """Read the file again: somebody else wrote it."""
        self.file = await asyncio.to_thread(QuorumFile.load, self._path)

    async def update_addresses(self, found: Mapping[str, str]) -> None:
        """Update the addresses of known members; ignore nodes that are not members."""

        def learnt(file: QuorumFile) -> QuorumFile:
            told = {name: addr for name, addr in found.items() if name in file.members}
            return replace(file, members=merge_addresses({**file.members, **told}, file))

        await self._change(learnt)

    async def set_members(self, members: Mapping[str, str]) -> None:
        """Exactly these are the members; an address that is empty stays what it was."""

        def following(file: QuorumFile) -> QuorumFile:
            reached = {name: at for name, at in file.reached.items() if name in members}
            return replace(file, members=merge_addresses(members, file), reached=reached)

        await self._change(following)

    async def mark_started(self) -> None:
        """The store is whole: from here on it is started as any other."""
        await self._change(QuorumFile.as_started)

    async def _change(self, how: Callable[[QuorumFile], QuorumFile]) -> None:
        async with self._writing:
            self.file = await asyncio.to_thread(change, self._path, how)


def merge_addresses(told: Mapping[str, str], file: QuorumFile) -> Mapping[str, str]:
    """The members' addresses once these were told (pure): an empty one stays what it was.

    So does one that would lead this manager to itself.
    """
    own = told.get(file.node_id) or file.members.get(file.node_id, "")

    def best(name: str) -> str:
        known = (told[name], file.members.get(name, ""))
        return next((at for at in known if at and is_peer_address(at, own)), "")

    return {name: own if name == file.node_id else best(name) for name in told}


class AddressSync:
    """On every manager of a quorum: what the store and etcd say of members comes into the file."""

    def __init__(
        self, store: Store, book: AddressBook, membership: Membership, clock: Clock
    ) -> None:
        self._store = store
        self._book = book
        self._membership = membership
        self._clock = clock
        self._seen: dict[str, str] = {}

    async def run(self) -> None:
        """etcd tells nobody that its members changed, so this looks again and again."""
        while True:
            await self._look()
            await self._clock.sleep(_LOOK_SECONDS)

    async def _look(self) -> None:
        found = self._store.view().nodes.find(by.role(api.NodeRole.MANAGER))
        addresses = {node.id: node.manager_status.addr for node in found}
        try:
            members = await self._membership.last_members()
        except SwarmError as error:
            log.info("cannot list the quorum members", extra=fields(reason=error))
            return
        # What is not new there may have been corrected since, by a manager that has no quorum.
        news = {name: at for name, at in addresses.items() if at != self._seen.get(name)}
        self._seen = addresses
        await self._book.set_members({name: news.get(name, "") for name in members})


class AddressExchange:
    """Says to every other manager where this one is, until each one has heard it."""

    def __init__(
        self,
        book: AddressBook,
        own: AdvertiseAddress,
        certificates: Callable[[], NodeCertificates],
        *,
        seeds: tuple[str, ...] = (),
        interval: tuple[float, float],
        clock: Clock,
        rng: Random,
    ) -> None:
        """`pause` is how many seconds there are between two rounds: at random, from to."""
        self._book = book
        self._own = own
        self._certificates = certificates
        self._further = seeds
        self._pause = interval
        self._clock = clock
        self._random = rng
        self._heard: dict[str, str] = {}  # by address, the last of ours that was heard there

    async def run(self) -> None:
        while True:
            await self._round()
            await self._clock.sleep(self._random.uniform(*self._pause))

    async def _round(self) -> None:
        certificates = self._certificates()
        own_id, own = certificates.identity.node_id, await self._own.refresh(*self._further)
        expected = dict.fromkeys(self._further, "")
        if self._book.file is not None:
            ways = self._book.file.candidate_addresses()
            expected |= {at: name for name in ways if name != own_id for at in ways[name]}
        self._heard = {at: heard for at, heard in self._heard.items() if heard == own}
        before = self._book.members
        # Two managers that moved at once find each other only through a third, which may not know
        # better yet. So everybody is asked again for as long as one is missing.
        missing = any(at not in self._heard for name, at in before.items() if name != own_id)
        wanted = sorted(at for at in expected if missing or at not in self._heard)
        if not own or not wanted:
            return
        for at in wanted:  # its manager may have left it
            self._heard.pop(at, None)
        answers = await asyncio.gather(
            *(exchange_addresses(at, own, certificates) for at in wanted)
        )
        there: dict[str, str] = {}
        hearsay: dict[str, str] = {}
        for at, answer in zip(wanted, answers, strict=True):
            if answer is not None:
                self._heard[at] = own
                there[answer.node_id or expected[at]] = at
                hearsay |= answer.members
        # Other managers' word counts only for those that do not answer at their last address.
        known = {name for name, at in before.items() if at in self._heard}
        fresh = {name: at for name, at in hearsay.items() if name not in known}
        # A round waits seconds for a dead address: what a manager said meanwhile is newer.
        now = self._book.members
        news = {
            name: at for name, at in (fresh | there).items() if now.get(name) == before.get(name)
        }
        await self._book.update_addresses({**news, own_id: own})


async def exchange_addresses(
    address: str, own_address: str, certificates: NodeCertificates
) -> MeetResponse | None:
    """What the manager there knows of all, once told where we are; None where nobody answers."""
    channel = dial_manager(address, certificates)
    try:
        request = MeetRequest(addr=own_address)
        return await QuorumStub(channel).Meet(request, timeout=_MEET_SECONDS)
    except (aio.AioRpcError, grpc.RpcError) as error:
        log.debug("a manager did not answer", extra=fields(at=address, reason=error))
        return None
    finally:
        await channel.close(None)
