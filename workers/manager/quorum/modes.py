"""This manager's part among the managers: the only one, or one of several.

The rest of the manager sees only this: the channel to the leader, the services, what runs always,
and what runs while this manager leads.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final

from swarmd.backoff import Backoff
from swarmd.clock import Clock
from swarmd.errors import CannotBootError, FailedPreconditionError, SwarmError, UnavailableError
from swarmd.ipc.messages import Up
from swarmd.logs import fields, get_logger
from swarmd.rpc.etcd_handover import HANDOVER_SOCKET
from swarmd.security import data_key
from swarmd.security.certificates import NodeCertificates
from swarmd.security.encryption import RecordCipher
from swarmd.state.state_dir import StateDir
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient, EtcdLease
from swarmd.store.etcd.shared_keys import SharedKeys
from swarmd.system.etcd_program import find_etcd
from workers.manager.addresses import AdvertiseAddress
from workers.manager.apis.health import RAFT, HealthServicer
from workers.manager.leadership import Component
from workers.manager.quorum.addresses import AddressBook, AddressExchange, AddressSync
from workers.manager.quorum.data_keys import DataKeyRotation, DataKeySync, index_by_id
from workers.manager.quorum.forced import ForcedClusterCleanup
from workers.manager.quorum.joining import MembershipLostError, announce, check_membership
from workers.manager.quorum.leader import LeaderConnection
from workers.manager.quorum.maintenance import EtcdMaintenance
from workers.manager.quorum.members import MemberReconciler, Membership
from workers.manager.quorum.migration import StoreMigration
from workers.manager.quorum.roles import RoleManager
from workers.manager.quorum.server import JoinHandler, QuorumServicer, RecordKeys, ShareStore

log = get_logger(__name__)
_SQLITE: Final = "sqlite"
_ETCD: Final = "etcd"
_LOOK_SECONDS: Final = 1.0
# Between two tries to tell a manager this one's address.
_MEET_SECONDS: Final = (2.0, 4.0)
_ELECTION_SECONDS: Final = 3.0  # without a leader of etcd's, before it counts as away


class ManagerMode(ABC):
    """Either of the two below."""

    address: AdvertiseAddress
    store: Store
    reencrypt: Callable[[RecordCipher], Awaitable[None]] | None = None
    """Puts the store under other data keys; None where the managers agree on those."""
    book: AddressBook
    leader: LeaderConnection | None = None
    handoff_socket: Path | None = None
    components: Sequence[Component] = ()
    servicer: QuorumServicer
    health: HealthServicer
    ready: bool = True
    """The store stays where it is, for now; else `run` moves it, and no work is taken before."""

    @abstractmethod
    async def run(self) -> None:
        """What every manager does; returns when this one has to start again."""

    @abstractmethod
    def why_single_manager(self) -> str:
        """Why there can be no other manager; empty where there can."""

    @abstractmethod
    def set_certificates(self, certificates: NodeCertificates) -> None:
        """Show these to other managers from now on."""

    def _serving(self, store: Store, share: ShareStore, tell: RecordKeys) -> QuorumServicer:
        async def found(addr: str) -> str:
            return await self.address.refresh(addr)

        return QuorumServicer(self.book, JoinHandler(store, self.book, share, tell, found))


class StandaloneMode(ManagerMode):
    """The only manager: it keeps the store itself, until another one asks to join."""

    def __init__(
        self,
        store: Store,
        state_dir: StateDir,
        book: AddressBook,
        address: AdvertiseAddress,
        *,
        store_option: str,
        report: Callable[[Up], None],
        reencrypt: Callable[[RecordCipher], Awaitable[None]],
        node_id: str,
        clock: Clock,
        rng: Random,
    ) -> None:
        self.store = store
        self.address = address
        self._state_dir = state_dir
        self.reencrypt = reencrypt
        self._kept = store_option
        self.ready = store_option != _ETCD
        self._report = report
        self._node_id = node_id
        self._clock = clock
        self._wanted = asyncio.Event()
        self._failure = ""
        self._backoff = Backoff(1.0, 30.0, rng)
        self.health = HealthServicer()
        self.components = (RoleManager(store, None, node_id, clock),)
        self.book = book
        self.servicer = self._serving(store, self._share, self._tell)

    async def run(self) -> None:
        """Move the store once it is wanted; what fails is tried again a while later, if wanted."""
        if self._kept == _ETCD:
            self._wanted.set()
        while True:
            await self._wanted.wait()
            moving = StoreMigration(self.store, self._state_dir, self._report, clock=self._clock)
            try:
                await moving.migrate(self._node_id, self.address.text)
            except (SwarmError, OSError) as error:
                self._failure, delay = str(error), self._backoff.next()
                details = fields(reason=error, retry_seconds=delay)
                log.warning("cannot move the store into etcd: it stays in SQLite", extra=details)
                if self._kept != _ETCD:
                    self._wanted.clear()
                await self._clock.sleep(delay)
            else:
                return

    def why_single_manager(self) -> str:
        if self._kept == _SQLITE:
            return "this cluster's store belongs to one manager (--store sqlite)"
        try:
            find_etcd()
        except CannotBootError as error:
            return f"on the manager's host, {error}"
        return ""

    def set_certificates(self, certificates: NodeCertificates) -> None:
        pass

    async def _tell(self, member: int, keys: Sequence[bytes]) -> None:
        raise AssertionError("there is not a member while this manager is alone")

    async def _share(self) -> tuple[Membership, Sequence[bytes]]:
        if reason := await asyncio.to_thread(self.why_single_manager):
            raise FailedPreconditionError(reason)
        self._wanted.set()
        if self._failure:
            message = f"the store could not be moved into etcd yet ({self._failure})"
            raise UnavailableError(f"{message}: try again")
        raise UnavailableError("the store is being moved into etcd: try again")


class QuorumMode(ManagerMode):
    """One manager of several: they keep the store together, in etcd."""

    def __init__(
        self,
        store: Store,
        state_dir: StateDir,
        book: AddressBook,
        address: AdvertiseAddress,
        *,
        client: EtcdClient,
        lease: EtcdLease,
        keys: SharedKeys,
        certificates: NodeCertificates,
        quota: int,
        clock: Clock,
        rng: Random,
    ) -> None:
        self.handoff_socket = state_dir.etcd / HANDOVER_SOCKET
        self._elsewhere = self.leader = LeaderConnection(lease, store, book, certificates, clock)
        self.store = store
        self.address = address
        self._state_dir = state_dir
        self._clock = clock
        self._random = rng
        self._client = client
        self._upkeep = EtcdMaintenance(store, client, quota, clock, rng)
        self._membership = Membership(client, lease, clock)
        self.book = book
        self.servicer = self._serving(store, self._share, self._tell)
        self.health = HealthServicer(lambda: store.version)
        self._keys = keys
        own_id = certificates.identity.node_id
        self.components = (
            ForcedClusterCleanup(store, book, own_id),
            RoleManager(store, self._membership, own_id, clock),
            MemberReconciler(store, self._membership, keys, own_id, clock),
            DataKeyRotation(store, keys, self._membership, state_dir.node_key, clock),
        )

    async def run(self) -> None:
        async with asyncio.TaskGroup() as group:
            addresses = AddressSync(self.store, self.book, self._membership, self._clock)
            keys = DataKeySync(
                self.store,
                self._keys,
                self._client,
                self._state_dir.node_key,
                fetch=self._fetch,
                clock=self._clock,
            )
            meet = AddressExchange(
                self.book,
                self.address,
                lambda: self._elsewhere.certificates,
                interval=_MEET_SECONDS,
                clock=self._clock,
                rng=self._random,
            )
            kept = (addresses, self._upkeep, self._elsewhere, keys, meet)
            tasks = [group.create_task(one.run()) for one in kept]
            tasks.append(group.create_task(self._announce()))
            await self._while_member()
            for task in tasks:
                task.cancel()

    def why_single_manager(self) -> str:
        return ""

    def set_certificates(self, certificates: NodeCertificates) -> None:
        self._elsewhere.certificates = certificates

    async def _while_member(self) -> None:
        """Return once others say that this manager is not one of them: its next start sees to it.

        They are asked only while the etcd of this host knows no leader.
        """
        until, had = self._clock.monotonic() + _ELECTION_SECONDS, True
        while True:
            await self._clock.sleep(_LOOK_SECONDS)
            has = await self._has_quorum()
            if has != had:
                log.warning("this manager %s the quorum", "reached" if has else "lost")
            had = has
            if has:
                until = self._clock.monotonic() + _ELECTION_SECONDS
                self.health.set(RAFT, serving=True)
                continue
            self.health.set(RAFT, serving=self._clock.monotonic() < until)
            own = self._elsewhere.certificates.identity.node_id
            others = [at for name, at in self.book.members.items() if name != own and at]
            try:
                await check_membership(others, self.address.text, self._state_dir)
            except MembershipLostError as error:
                log.warning("restarting this manager", extra=fields(reason=error))
                return

    async def _has_quorum(self) -> bool:
        try:
            return bool((await self._client.status(_LOOK_SECONDS)).leader)
        except SwarmError:
            return False

    async def _announce(self) -> None:
        """Write this manager's address into the store whenever the store has another one."""
        backoff, said = Backoff(0.2, 5.0, self._random), ("", "")
        own_id = self._elsewhere.certificates.identity.node_id
        while True:
            node = self.store.view().nodes.get(own_id)
            now = self.address.text, node.manager_status.addr if node is not None else ""
            if now[0] and now != said:
                try:
                    await announce(await self._elsewhere.channel(), now[0])
                except SwarmError as error:
                    delay = backoff.next()
                    log.info(
                        "cannot announce this manager's address yet",
                        extra=fields(reason=error, retry_seconds=delay),
                    )
                    await self._clock.sleep(delay)
                    continue
                backoff.reset()
                said = now
            await self._clock.sleep(_LOOK_SECONDS)

    async def _fetch(self) -> Sequence[bytes]:
        return await announce(await self._elsewhere.channel(), self.address.text)

    async def _share(self) -> tuple[Membership, Sequence[bytes]]:
        keys = await asyncio.to_thread(data_key.ensure_data_keys, self._state_dir.node_key)
        return self._membership, keys.all

    async def _tell(self, member: int, keys: Sequence[bytes]) -> None:
        await self._keys.publish_member_keys(member, list(index_by_id(keys)))
