"""The two modes of a manager: standalone, or a member of a quorum.

A mode provides the connection to the leader, the quorum services, a background loop and additional
leader components.
"""

import asyncio
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from random import Random
from typing import Final

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.errors import CannotBootError, FailedPreconditionError, SwarmError, UnavailableError
from swarmd.ipc.messages import Up
from swarmd.rpc.etcd_handover import HANDOVER_SOCKET
from swarmd.security import data_key
from swarmd.security.certificates import NodeCertificates
from swarmd.security.encryption import RecordCipher
from swarmd.state.state_dir import StateDir
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient, EtcdLease
from swarmd.store.etcd.shared_keys import SharedKeys
from swarmd.system.etcd_program import find_etcd
from workers.manager.membership.addresses import AdvertiseAddress
from workers.manager.membership.health import RAFT, HealthServicer
from workers.manager.membership.leadership import Component
from workers.manager.membership.quorum.addresses import AddressBook, AddressExchange, AddressSync
from workers.manager.membership.quorum.data_keys import DataKeyRotation, DataKeySync, index_by_id
from workers.manager.membership.quorum.forced import ForcedClusterCleanup
from workers.manager.membership.quorum.joining import (
    MembershipLostError,
    announce,
    check_membership,
)
from workers.manager.membership.quorum.leader import LeaderConnection
from workers.manager.membership.quorum.maintenance import EtcdMaintenance
from workers.manager.membership.quorum.members import MemberReconciler, Membership, RaftHandover
from workers.manager.membership.quorum.migration import StoreMigration
from workers.manager.membership.quorum.roles import RoleManager
from workers.manager.membership.quorum.server import (
    JoinHandler,
    QuorumServicer,
    RecordKeys,
    ShareStore,
)

log = get_logger(__name__)
_SQLITE: Final = "sqlite"
_ETCD: Final = "etcd"
_POLL_SECONDS: Final = 1.0
# Range of the delay between address announcements, in seconds.
_EXCHANGE_INTERVAL: Final = (2.0, 4.0)
_ELECTION_SECONDS: Final = 3.0  # time without an etcd leader before reporting NOT_SERVING


class ManagerMode(ABC):
    """The interface between the quorum package and the rest of the manager."""

    address: AdvertiseAddress
    store: Store
    reencrypt: Callable[[RecordCipher], Awaitable[None]] | None = None
    """A callback that re-encrypts the store, or None if the data key is shared."""
    book: AddressBook
    leader: LeaderConnection | None = None
    handoff_socket: Path | None = None
    components: Sequence[Component] = ()
    servicer: QuorumServicer
    health: HealthServicer
    ready: bool = True
    """False if `run` must migrate the store before the manager reports that it is ready."""

    @abstractmethod
    async def run(self) -> None:
        """Run the background work of this mode. Returns if the manager must restart."""

    @abstractmethod
    def why_single_manager(self) -> str:
        """Return why no manager can be added, or "" if one can."""

    @abstractmethod
    def set_certificates(self, certificates: NodeCertificates) -> None:
        """Use these certificates for new connections to other managers."""

    def _create_servicer(
        self, store: Store, share_store: ShareStore, record_keys: RecordKeys
    ) -> QuorumServicer:
        async def resolve_address(addr: str) -> str:
            return await self.address.refresh(addr)

        return QuorumServicer(
            self.book, JoinHandler(store, self.book, share_store, record_keys, resolve_address)
        )


class StandaloneMode(ManagerMode):
    """A single manager that keeps the store in SQLite until another manager joins."""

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
        self._store_option = store_option
        self.ready = store_option != _ETCD
        self._report = report
        self._node_id = node_id
        self._clock = clock
        self._migration_requested = asyncio.Event()
        self._failure = ""
        self._backoff = Backoff(1.0, 30.0, rng)
        self.health = HealthServicer()
        self.components = (RoleManager(store, None, node_id, clock),)
        self.book = book
        self.servicer = self._create_servicer(store, self._share_store, self._record_keys)

    async def run(self) -> None:
        """Migrate the store on request, backing off after a failure."""
        if self._store_option == _ETCD:
            self._migration_requested.set()
        while True:
            await self._migration_requested.wait()
            migration = StoreMigration(self.store, self._state_dir, self._report, clock=self._clock)
            try:
                await migration.migrate(self._node_id, self.address.text)
            except (SwarmError, OSError) as error:
                self._failure, delay = str(error), self._backoff.next()
                details = fields(reason=error, retry_seconds=delay)
                log.warning("cannot move the store into etcd: it stays in SQLite", extra=details)
                if self._store_option != _ETCD:
                    self._migration_requested.clear()
                await self._clock.sleep(delay)
            else:
                return

    def why_single_manager(self) -> str:
        if self._store_option == _SQLITE:
            return "this cluster is limited to one manager (--store sqlite)"
        try:
            find_etcd()
        except CannotBootError as error:
            return f"on the manager's host, {error}"
        return ""

    def set_certificates(self, certificates: NodeCertificates) -> None:
        pass

    async def _record_keys(self, member: int, keys: Sequence[bytes]) -> None:
        raise AssertionError("a standalone manager has no members")

    async def _share_store(self) -> tuple[Membership, Sequence[bytes]]:
        if reason := await asyncio.to_thread(self.why_single_manager):
            raise FailedPreconditionError(reason)
        self._migration_requested.set()
        if self._failure:
            message = f"the store could not be moved into etcd yet ({self._failure})"
            raise UnavailableError(f"{message}: try again")
        raise UnavailableError("the store is being moved into etcd: try again")


class QuorumMode(ManagerMode):
    """A manager that replicates the store with other managers through etcd."""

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
        self._connection = self.leader = LeaderConnection(lease, store, book, certificates, clock)
        self.store = store
        self.address = address
        self._state_dir = state_dir
        self._clock = clock
        self._rng = rng
        self._client = client
        self._maintenance = EtcdMaintenance(store, client, quota, clock, rng)
        self._membership = Membership(client, lease, clock)
        self.book = book
        self.servicer = self._create_servicer(store, self._share_store, self._record_keys)
        self.health = HealthServicer(lambda: store.version)
        self._keys = keys
        own_id = certificates.identity.node_id
        self._handover = RaftHandover(store, self._membership, own_id, clock)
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
                fetch=self._fetch_keys,
                clock=self._clock,
            )
            exchange = AddressExchange(
                self.book,
                self.address,
                lambda: self._connection.certificates,
                interval=_EXCHANGE_INTERVAL,
                clock=self._clock,
                rng=self._rng,
            )
            components = (addresses, self._maintenance, self._connection, keys, exchange)
            tasks = [group.create_task(component.run()) for component in components]
            tasks.append(group.create_task(self._handover.run()))
            tasks.append(group.create_task(self._announce()))
            await self._wait_until_removed()
            for task in tasks:
                task.cancel()

    def why_single_manager(self) -> str:
        return ""

    def set_certificates(self, certificates: NodeCertificates) -> None:
        self._connection.certificates = certificates

    async def _wait_until_removed(self) -> None:
        """Return once another manager reports that this one is no longer a member.

        The next start handles the removal. Membership is only checked while the local etcd has no
        leader.
        """
        deadline, had_quorum = self._clock.monotonic() + _ELECTION_SECONDS, True
        while True:
            await self._clock.sleep(_POLL_SECONDS)
            has_quorum = await self._has_quorum()
            if has_quorum is None:
                log.warning("the local etcd member is not responding")
            elif has_quorum != had_quorum:
                log.warning("this manager %s the quorum", "reached" if has_quorum else "lost")
                had_quorum = has_quorum
            if has_quorum:
                deadline = self._clock.monotonic() + _ELECTION_SECONDS
                self.health.set(RAFT, serving=True)
                continue
            self.health.set(RAFT, serving=self._clock.monotonic() < deadline)
            own_id = self._connection.certificates.identity.node_id
            others = [addr for name, addr in self.book.members.items() if name != own_id and addr]
            try:
                await check_membership(others, self.address.text, self._state_dir)
            except MembershipLostError as error:
                log.warning("restarting this manager", extra=fields(reason=error))
                return

    async def _has_quorum(self) -> bool | None:
        """Return whether the local etcd member has a leader, or None if it does not respond."""
        try:
            return bool((await self._client.status()).leader)
        except SwarmError:
            return None

    async def _announce(self) -> None:
        """Announce this manager's address whenever it or the stored address changes."""
        backoff, announced = Backoff(0.2, 5.0, self._rng), ("", "")
        own_id = self._connection.certificates.identity.node_id
        while True:
            node = self.store.view().nodes.get(own_id)
            current = self.address.text, node.manager_status.addr if node is not None else ""
            if current[0] and current != announced:
                try:
                    await announce(await self._connection.channel(), current[0])
                except SwarmError as error:
                    delay = backoff.next()
                    log.info(
                        "cannot announce this manager's address yet",
                        extra=fields(reason=error, retry_seconds=delay),
                    )
                    await self._clock.sleep(delay)
                    continue
                backoff.reset()
                announced = current
            await self._clock.sleep(_POLL_SECONDS)

    async def _fetch_keys(self) -> Sequence[bytes]:
        return await announce(await self._connection.channel(), self.address.text)

    async def _share_store(self) -> tuple[Membership, Sequence[bytes]]:
        keys = await asyncio.to_thread(data_key.ensure_data_keys, self._state_dir.node_key)
        return self._membership, keys.all

    async def _record_keys(self, member: int, keys: Sequence[bytes]) -> None:
        await self._keys.publish_member_keys(member, list(index_by_id(keys)))
