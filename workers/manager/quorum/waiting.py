"""While there is no quorum: tells other managers this one's address, and refuses other calls.

The remote port is open all the same, because the etcd workers of the managers reach each other
through it: without that there would never be a quorum.
"""

import asyncio
from random import Random
from types import TracebackType
from typing import Final, Self

from swarmd.clock import Clock
from swarmd.config import NodeConfig
from swarmd.errors import SwarmError, UnavailableError
from swarmd.logs import fields, get_logger
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.etcd_handover import HANDOVER_SOCKET
from swarmd.rpc.server import make_server
from swarmd.security.certificates import NodeCertificates
from swarmd.state.state_dir import StateDir
from swarmd.store.etcd import EtcdClient
from workers.manager.addresses import AdvertiseAddress, listen_address
from workers.manager.apis.health import HealthServicer
from workers.manager.quorum.addresses import AddressBook, AddressExchange
from workers.manager.quorum.joining import check_membership
from workers.manager.quorum.outage import OutageMonitor
from workers.manager.quorum.server import QuorumServicer

log = get_logger(__name__)
_PAUSE_SECONDS: Final = 0.2  # on top of the call itself, which waits for seconds
_STANDING_SECONDS: Final = (1.0, 2.0)


class StandbyServer:
    """Serves the little that can be served, for as long as the block lasts."""

    def __init__(self, config: NodeConfig, book: AddressBook, clock: Clock, rng: Random) -> None:
        self._config = config
        self._book = book
        self._clock = clock
        self._random = rng
        self._state_dir = StateDir(config.state_dir)
        self._further = (config.join_addr,) if config.join_addr else ()
        self._absent = OutageMonitor(book, self._certificates, clock)
        self._group = asyncio.TaskGroup()

    async def __aenter__(self) -> Self:
        certificates = await asyncio.to_thread(NodeCertificates.load, self._state_dir)
        server = make_server(
            [QuorumServicer(self._book), HealthServicer()],
            Authorizer(certificates.identity),
            certificates=certificates,
            clock=self._clock,
            rng=self._random,
            unavailable_error=lambda: UnavailableError(self._absent.describe()),
            handover_socket=self._state_dir.etcd / HANDOVER_SOCKET,
        )
        server.listen_control(self._config.listen_control_api, self._config.control_group)
        port = server.listen_remote(listen_address(self._config))
        self.address = AdvertiseAddress(
            self._config,
            port,
            certificates.identity.node_id,
            lambda: self._book.members,
            self._clock,
        )
        await self.address.refresh(*self._further)
        await self._group.__aenter__()
        self._serving = self._group.create_task(server.run())
        self._looking = self._group.create_task(self._absent.run())
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self._serving.cancel()
        self._looking.cancel()
        if isinstance(error, SwarmError):  # to be caught as itself, not as one of a group
            await self._group.__aexit__(None, None, None)
        else:
            await self._group.__aexit__(kind, error, traceback)

    async def wait_for_quorum(self, client: EtcdClient) -> None:
        """Return once etcd answers for all of the cluster.

        Raises DemotedError, NoMemberError or CannotBootError where the others say so meanwhile.
        """
        ways = [asyncio.create_task(self._answers(client))]
        if not self._config.force_new_cluster:  # which goes on without the others
            ways += [asyncio.create_task(one) for one in (self._standing(), self._meet().run())]
        try:
            done, _ = await asyncio.wait(ways, return_when=asyncio.FIRST_COMPLETED)
            for one in done:
                one.result()
        finally:
            for task in ways:
                task.cancel()

    async def _answers(self, client: EtcdClient) -> None:
        while True:
            try:
                await client.get(b"any")
            except SwarmError as error:
                log.info("no quorum yet", extra=fields(reason=error))
                await self._clock.sleep(_PAUSE_SECONDS)
            else:
                return

    async def _standing(self) -> None:
        """Ask the others, again and again, whether this manager is still one of them."""
        while True:
            members = await check_membership(self._others(), self.address.text, self._state_dir)
            if members:  # an etcd that never ran before does not begin with any other ones
                await self._book.set_members(members)
            await self._clock.sleep(self._random.uniform(*_STANDING_SECONDS))

    def _certificates(self) -> NodeCertificates:
        return NodeCertificates.load(self._state_dir)

    def _others(self) -> list[str]:
        own = self._certificates().identity.node_id
        known = [addr for name, addr in self._book.members.items() if name != own and addr]
        return list(dict.fromkeys([*known, *self._further]))

    def _meet(self) -> AddressExchange:
        return AddressExchange(
            self._book,
            self.address,
            self._certificates,
            seeds=self._further,
            interval=(0.5, 1.0),
            clock=self._clock,
            rng=self._random,
        )
