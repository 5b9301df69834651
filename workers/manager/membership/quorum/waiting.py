"""The server that runs while a starting manager waits for a quorum.

It exchanges addresses, serves the secrets of this node's tasks, and rejects other calls. The remote
port must be open, because the etcd members connect to each other through it.
"""

import asyncio
from collections.abc import Collection
from random import Random
from types import TracebackType
from typing import Any, Final, Self

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.local_store_pb2 import GetOwnPayloadsRequest, GetOwnPayloadsResponse
from swarmd.api.protos.local_store_pb2_grpc import LocalStoreServicer
from swarmd.common.clock import Clock
from swarmd.common.concurrency import first_of
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.errors import SwarmError, UnavailableError
from swarmd.rpc.authorize import Authorizer, get_caller
from swarmd.rpc.etcd_handover import HANDOVER_SOCKET
from swarmd.rpc.server import make_server
from swarmd.rpc.sockets import remote_api_address
from swarmd.security import data_key
from swarmd.security.certificates import NodeCertificates
from swarmd.state.state_dir import StateDir
from swarmd.store.etcd import EtcdClient, local_copy
from swarmd.store.rows import decode_row
from workers.common.resumption import may_resume
from workers.manager.membership.addresses import AdvertiseAddress
from workers.manager.membership.health import RAFT, HealthServicer
from workers.manager.membership.quorum.addresses import AddressBook, AddressExchange
from workers.manager.membership.quorum.joining import check_membership
from workers.manager.membership.quorum.outage import OutageMonitor
from workers.manager.membership.quorum.server import QuorumServicer

log = get_logger(__name__)
_START_SECONDS: Final = 60.0
_PAUSE_SECONDS: Final = 0.2  # in addition to the call's own timeout
_CHECK_INTERVAL: Final = (1.0, 2.0)


class LocalStore(LocalStoreServicer):
    """A reader of the local copy. The copy may be outdated, but a secret's data never changes."""

    def __init__(self, state_dir: StateDir) -> None:
        self._key = state_dir.node_key
        self._path = state_dir.etcd / "data" / "member" / "snap" / "db"

    async def GetOwnPayloads(
        self, request: GetOwnPayloadsRequest, context: Any
    ) -> GetOwnPayloadsResponse:
        return await asyncio.to_thread(self._read, get_caller(context).node_id, request.ids)

    def _read(self, node_id: str, ids: Collection[str]) -> GetOwnPayloadsResponse:
        if (keys := data_key.read_data_keys(self._key)) is None:
            raise UnavailableError("this manager has no copy of the store yet")
        cipher = keys.make_cipher(self._key)
        rows = local_copy.read_rows(self._path, ("task", "secret", "config"), cipher)
        objects = [decode_row(row, str(self._path)) for row in rows]
        allowed = {
            payload_id
            for task in objects
            # After a clean shutdown, the replacement of a pinned task has no node yet.
            if isinstance(task, api.Task) and task.node_id in (node_id, "") and may_resume(task)
            for payload_id in tasks.payload_ids(task)
        }.intersection(ids)
        payloads = [item for item in objects if item.id in allowed]
        secrets = (item for item in payloads if isinstance(item, api.Secret))
        return GetOwnPayloadsResponse(
            secrets=[secret for secret in secrets if not secret.spec.HasField("driver")],
            configs=[item for item in payloads if isinstance(item, api.Config)],
        )


class StandbyServer:
    """A context manager that serves the calls that do not need a quorum."""

    def __init__(self, config: NodeConfig, book: AddressBook, clock: Clock, rng: Random) -> None:
        self._config = config
        self._book = book
        self._clock = clock
        self._rng = rng
        self._state_dir = StateDir(config.state_dir)
        self._seeds = (config.join_addr,) if config.join_addr else ()
        self._outage = OutageMonitor(book, self._certificates, clock)
        self._group = asyncio.TaskGroup()

    async def __aenter__(self) -> Self:
        certificates = await asyncio.to_thread(NodeCertificates.load, self._state_dir)
        health = HealthServicer()
        server = make_server(
            [QuorumServicer(self._book), health, LocalStore(self._state_dir)],
            Authorizer(certificates.identity),
            certificates=certificates,
            clock=self._clock,
            rng=self._rng,
            unavailable_error=lambda: UnavailableError(self._outage.describe()),
            handover_socket=self._state_dir.etcd / HANDOVER_SOCKET,
        )
        server.listen_control(self._config.listen_control_api, self._config.control_group)
        is_alone = self._book.members.keys() == {certificates.identity.node_id}
        port = server.listen_remote(
            remote_api_address(self._config) if is_alone else self._config.listen_remote_api
        )
        self.address = AdvertiseAddress(
            self._config,
            port,
            certificates.identity.node_id,
            lambda: self._book.members,
            self._clock,
        )
        await self.address.refresh(*self._seeds)
        await self._group.__aenter__()
        self._serving = self._group.create_task(server.run())
        self._monitoring = self._group.create_task(self._outage.run())
        self._expiring = self._group.create_task(self._report_absence(health))
        return self

    async def _report_absence(self, health: HealthServicer) -> None:
        """Fail the leader's check, but not at once: it evicts a joining manager that fails it."""
        await self._clock.sleep(_START_SECONDS)
        health.set(RAFT, serving=False)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._serving.cancel()
        self._monitoring.cancel()
        self._expiring.cancel()
        if isinstance(error, SwarmError):  # avoid wrapping it in an ExceptionGroup
            await self._group.__aexit__(None, None, None)
        else:
            await self._group.__aexit__(kind, error, traceback)

    async def wait_for_quorum(self, client: EtcdClient) -> None:
        """Wait until etcd serves linearizable reads.

        Raises DemotedError, NotMemberError or CannotBootError if a membership check fails.
        """
        waits = [self._wait_for_etcd(client)]
        if not self._config.force_new_cluster:  # a forced cluster ignores the other managers
            waits += [self._poll_membership(), self._create_exchange().run()]
        await first_of(*waits)

    async def _wait_for_etcd(self, client: EtcdClient) -> None:
        while True:
            try:
                await client.get(b"any")
            except SwarmError as error:
                log.info("no quorum yet", extra=fields(reason=error))
                await self._clock.sleep(_PAUSE_SECONDS)
            else:
                return

    async def _poll_membership(self) -> None:
        """Periodically check with the other managers that this one is still a member."""
        while True:
            members = await check_membership(
                self._peer_addresses(), self.address.text, self._state_dir
            )
            if members:  # a new etcd member only starts with the exact current member list
                await self._book.set_members(members)
            await self._clock.sleep(self._rng.uniform(*_CHECK_INTERVAL))

    def _certificates(self) -> NodeCertificates:
        return NodeCertificates.load(self._state_dir)

    def _peer_addresses(self) -> list[str]:
        own_id = self._certificates().identity.node_id
        known = [addr for name, addr in self._book.members.items() if name != own_id and addr]
        return list(dict.fromkeys([*known, *self._seeds]))

    def _create_exchange(self) -> AddressExchange:
        return AddressExchange(
            self._book,
            self.address,
            self._certificates,
            seeds=self._seeds,
            interval=(0.5, 1.0),
            clock=self._clock,
            rng=self._rng,
        )
