"""Entry point of the manager subprocess."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from functools import partial
from random import Random, SystemRandom

from swarmd.common.clock import Clock, SystemClock
from swarmd.common.logs import fields, get_logger
from swarmd.ipc.messages import MANAGER, CertificateRenewed, NodeChanged, Ready, StoreProblem
from swarmd.ipc.parent_link import ParentLink
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import Identity
from swarmd.state.state_dir import StateDir
from swarmd.store import Store
from swarmd.store.etcd import EtcdClient
from swarmd.store.write_buffer import WriteBuffer
from swarmd.system.etcd_program import find_etcd
from workers.common.program import run_worker
from workers.manager.membership.addresses import AdvertiseAddress
from workers.manager.membership.quorum.addresses import AddressBook
from workers.manager.membership.quorum.modes import ManagerMode, QuorumMode, StandaloneMode
from workers.manager.membership.quorum.startup import open_quorum, shared_backend
from workers.manager.membership.startup.bootstrap import bootstrap
from workers.manager.membership.startup.encrypted_store import open_backend
from workers.manager.membership.startup.locked import wait_unlocked
from workers.manager.membership.startup.option_warnings import option_status
from workers.manager.membership.startup.ports import Ports
from workers.manager.wiring.manager import Manager

log = get_logger(__name__)

_Resources = tuple[ManagerMode, Identity, Ports]
"""The manager's mode, its identity and its ports."""


async def main(link: ParentLink) -> None:
    """Open the store and run the manager until cancelled."""
    clock, rng = SystemClock(), SystemRandom()
    await wait_unlocked(link, clock, rng)
    book = AddressBook(StateDir(link.config.state_dir))
    if link.config.store == "etcd" and book.file is None:
        await asyncio.to_thread(find_etcd)  # fail now instead of during the store migration
    client = await open_quorum(link.config, book, link.report, clock, rng)
    if client is None:
        resources = _open_standalone(link, book, clock, rng)
    else:
        resources = _open_replicated(link, client, book, clock, rng)
    async with resources as (mode, identity, ports):

        def on_serving(address: str) -> None:
            link.report(NodeChanged(identity.node_id, identity.cluster_id, MANAGER, address))
            link.report(option_status(link.config, mode.store))
            if mode.ready:
                link.report(Ready())

        manager = Manager(
            config=link.config,
            mode=mode,
            identity=identity,
            ports=ports,
            report=link.report,
            clock=clock,
            rng=rng,
        )
        await manager.run(on_serving)


@asynccontextmanager
async def _open_standalone(
    link: ParentLink, book: AddressBook, clock: Clock, rng: Random
) -> AsyncIterator[_Resources]:
    state_dir = StateDir(link.config.state_dir)
    backend = await open_backend(state_dir)
    volatile = state_dir.volatile
    spill = None if volatile == state_dir else volatile.unsaved_store
    buffer = WriteBuffer(backend, spill, clock, partial(_report_store_problem, link))
    link.report(StoreProblem(""))  # The previous process may have reported one.
    async with Store(backend, clock, buffer) as store:
        identity = await _bootstrap(link, store, clock, rng)
        ports, address = _listen(link, store, identity.node_id, book, clock)
        mode = StandaloneMode(
            store,
            state_dir,
            book,
            address,
            store_option=link.config.store,
            report=link.report,
            reencrypt=buffer.reencrypt,
            node_id=identity.node_id,
            clock=clock,
            rng=rng,
        )
        yield mode, identity, ports


def _report_store_problem(link: ParentLink, problem: str) -> None:
    if problem:
        log.warning("keeping changes to the store in memory", extra=fields(reason=problem))
    else:
        log.info("the store is being saved again")
    link.report(StoreProblem(problem))


@asynccontextmanager
async def _open_replicated(
    link: ParentLink, client: EtcdClient, book: AddressBook, clock: Clock, rng: Random
) -> AsyncIterator[_Resources]:
    state_dir = StateDir(link.config.state_dir)
    own_id = (await asyncio.to_thread(NodeCertificates.load, state_dir)).identity.node_id
    backend = shared_backend(link.config, client, own_id, clock, rng)
    async with Store(backend, clock) as store:
        identity = await _bootstrap(link, store, clock, rng)
        ports, address = _listen(link, store, identity.node_id, book, clock)
        mode = QuorumMode(
            store,
            state_dir,
            book,
            address,
            client=client,
            lease=backend.lease,
            keys=backend.keys,
            certificates=await asyncio.to_thread(NodeCertificates.load, state_dir),
            quota=link.config.quota_backend_bytes,
            clock=clock,
            rng=rng,
        )
        yield mode, identity, ports


async def _bootstrap(link: ParentLink, store: Store, clock: Clock, rng: Random) -> Identity:
    state_dir = StateDir(link.config.state_dir)
    before = _read_certificate(state_dir)
    identity = await bootstrap(store, state_dir, link.config, clock, rng)
    # The agent has already loaded the expired certificate and must reload it.
    if before and _read_certificate(state_dir) != before:
        link.report(CertificateRenewed())
    return identity


def _listen(
    link: ParentLink, store: Store, node_id: str, book: AddressBook, clock: Clock
) -> tuple[Ports, AdvertiseAddress]:
    """Bind the remote port once the store is open, and return it with its advertised address."""
    ports = Ports(link.config, store, link.report)
    return ports, AdvertiseAddress(
        link.config, ports.remote_port, node_id, lambda: book.members, clock
    )


def _read_certificate(state_dir: StateDir) -> bytes:
    path = state_dir.node_certificate
    return path.read_bytes() if path.exists() else b""


if __name__ == "__main__":
    run_worker("manager", main)
