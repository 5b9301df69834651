"""Startup of a replicated manager, which joins the quorum and waits until it is available."""

import asyncio
import math
from collections.abc import Callable
from itertools import cycle
from pathlib import Path
from random import Random
from typing import NoReturn

from swarmd.common.backoff import Backoff
from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.errors import CannotBootError, ResourceExhaustedError, UnavailableError
from swarmd.ipc.messages import Quorum, Up
from swarmd.security import data_key
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import MANAGER
from swarmd.state import peers_file
from swarmd.state.quorum_file import MOVING, sweep
from swarmd.state.state_dir import StateDir
from swarmd.store.etcd import EtcdBackend, EtcdClient, EtcdLease
from swarmd.store.sqlite_file import append_suffix
from swarmd.system.etcd_program import require_etcd
from swarmd.system.files.flushing import flush
from workers.manager.membership.quorum.addresses import AddressBook
from workers.manager.membership.quorum.disk import check_disk_space
from workers.manager.membership.quorum.joining import DemotedError, NotMemberError, join_quorum
from workers.manager.membership.quorum.leaving import become_worker, discard_membership
from workers.manager.membership.quorum.waiting import StandbyServer

log = get_logger(__name__)


async def open_quorum(
    config: NodeConfig,
    book: AddressBook,
    report: Callable[[Up], None],
    clock: Clock,
    rng: Random,
) -> EtcdClient | None:
    """Return a client for the local etcd once it has a quorum, or None if standalone.

    Raises CannotBootError if the cluster rejects this manager. If the node has been demoted, it
    becomes a worker and this call waits for the parent to stop the process.
    """
    state_dir = StateDir(config.state_dir)
    if book.file is None or book.file.start == MOVING:
        if book.file is not None:
            log.warning("moving the store into etcd was interrupted: it stays in SQLite")
        await discard_membership(state_dir, report)  # also completes an interrupted cleanup
        await book.reload()
    else:
        await asyncio.to_thread(sweep, state_dir.etcd)
    others = (
        await asyncio.to_thread(_join_addresses, state_dir, config) if book.file is None else []
    )
    if book.file is None and not others:
        return None
    if book.file is not None and config.store == "sqlite":
        raise _sqlite_unsupported_error(state_dir)
    startup = QuorumStartup(config, book, report, clock, rng)
    try:
        return await startup.open(others)
    except DemotedError as error:
        await startup.step_down(error.address)


class QuorumStartup:
    """The steps that bring a manager into the quorum."""

    def __init__(
        self,
        config: NodeConfig,
        book: AddressBook,
        report: Callable[[Up], None],
        clock: Clock,
        rng: Random,
    ) -> None:
        self._config = config
        self._state_dir = StateDir(config.state_dir)
        self._book = book
        self._report = report
        self._clock = clock
        self._rng = rng

    async def open(self, others: list[str]) -> EtcdClient:
        """Return a client once there is a quorum. Raises DemotedError or CannotBootError."""
        async with StandbyServer(self._config, self._book, self._clock, self._rng) as standby:
            client = await self._join_and_wait(standby, others)
        await asyncio.to_thread(_archive_sqlite, self._state_dir.store)
        return client

    async def _join_and_wait(self, standby: StandbyServer, others: list[str]) -> EtcdClient:
        while True:
            if self._book.file is None:
                await self._join(standby, others)
            self._report(Quorum(shared=True))
            client = EtcdClient(self._state_dir.etcd / "client:0")
            try:
                await standby.wait_for_quorum(client)
            except NotMemberError as error:
                log.warning("this manager was removed from the quorum: rejoining")
                await client.close()
                await discard_membership(self._state_dir, self._report)
                await self._book.reload()
                others = [error.address]
            else:
                return client

    async def _join(self, standby: StandbyServer, others: list[str]) -> None:
        await asyncio.to_thread(self._check_host)
        log.info("joining the other managers", extra=fields(at=", ".join(others)))

        def addresses() -> list[str]:
            """Return all known managers, including those that the agent has discovered since."""
            return list(dict.fromkeys([*others, *_known_managers(self._state_dir, self._config)]))

        await join_quorum(addresses, standby.address, self._state_dir, self._clock, self._rng)
        await self._book.reload()

    def _check_host(self) -> None:
        """Raise CannotBootError before joining if this host cannot run etcd."""
        require_etcd(self._config.store)
        try:
            check_disk_space(self._state_dir.root)
        except ResourceExhaustedError as error:
            raise CannotBootError(f"this manager cannot join: {error}") from error

    async def step_down(self, address: str) -> NoReturn:
        """Turn this node into a worker and wait for the parent to stop the process."""
        log.info("this node was demoted to a worker")
        known = await asyncio.to_thread(_known_managers, self._state_dir, self._config)
        others = cycle(dict.fromkeys([address, *known]))
        await discard_membership(self._state_dir, self._report)
        backoff = Backoff(0.2, 5.0, self._rng)
        while True:
            try:
                await become_worker(next(others), self._state_dir, self._report)
            except UnavailableError as error:
                delay = backoff.next()
                log.warning(
                    "cannot become a worker yet", extra=fields(reason=error, retry_seconds=delay)
                )
                await self._clock.sleep(delay)
            else:
                await asyncio.Event().wait()


def shared_backend(
    config: NodeConfig, client: EtcdClient, node_id: str, clock: Clock, rng: Random
) -> EtcdBackend:
    """Create the etcd backend of the store."""
    state_dir = StateDir(config.state_dir)
    seconds = max(1, math.ceil(1.5 * config.election_tick))  # etcd's minimum lease TTL
    lease = EtcdLease(client, node_id, seconds, clock, rng)
    sealer = data_key.ensure_data_keys(state_dir.node_key).make_cipher(state_dir.node_key)
    return EtcdBackend(client, lease, sealer, clock, rng)


def _join_addresses(state_dir: StateDir, config: NodeConfig) -> list[str]:
    """Return the managers to join through if this is a new manager without a store."""
    if state_dir.store.exists() or not NodeCertificates.exist(state_dir):
        return []
    if NodeCertificates.load(state_dir).identity.role != MANAGER:
        return []
    return _known_managers(state_dir, config)


def _known_managers(state_dir: StateDir, config: NodeConfig) -> list[str]:
    own_id = NodeCertificates.load(state_dir).identity.node_id
    configured = [config.join_addr] if config.join_addr else []
    saved = [peer.addr for peer in peers_file.load(state_dir.remotes) if peer.node_id != own_id]
    return list(dict.fromkeys(configured + saved))


def _archive_sqlite(store: Path) -> None:
    """Rename the obsolete SQLite files from before the migration, if there are any."""
    for suffix in ("", "-wal", "-shm"):
        path = append_suffix(store, suffix)
        if path.exists():
            path.rename(append_suffix(store.with_suffix(".moved"), suffix))
            flush(path.parent)


def _sqlite_unsupported_error(state_dir: StateDir) -> CannotBootError:
    return CannotBootError(
        f"--store sqlite: this manager's store is in etcd, according to {state_dir.quorum}. Start"
        " it without this option. To return to SQLite, run `swarmctl backup` and then `swarmd"
        " restore` into a new state directory"
    )
