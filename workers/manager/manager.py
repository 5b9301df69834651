"""Manager.run: open the ports, serve, and lead while elected."""

import asyncio
import socket
from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from swarmd.clock import Clock
from swarmd.config import NodeConfig
from swarmd.ipc.messages import CertificateRenewed, UnlockKey, Up
from swarmd.logs import fields, get_logger
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.server import make_server
from swarmd.rpc.sockets import get_port, join_host_port
from swarmd.security import unlock_key
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import Identity
from swarmd.state.state_dir import StateDir
from workers.manager.addresses import listens_everywhere
from workers.manager.ca.renewal import CertificateRenewer
from workers.manager.ca.revocation import Revocation, current_role
from workers.manager.components import leader_components
from workers.manager.gc.memory_trim import MemoryTrimmer
from workers.manager.gossip.introducer import Introducer
from workers.manager.leadership import Component, Leadership
from workers.manager.monitoring.wall_clock import ClockJumpMonitor
from workers.manager.quorum.modes import ManagerMode
from workers.manager.servicers import Servicers
from workers.manager.startup.autolock import Autolock

log = get_logger(__name__)


class Manager:
    """One manager of a cluster, over an open store."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        mode: ManagerMode,
        identity: Identity,
        listener: socket.socket,
        report: Callable[[Up], None],
        clock: Clock,
        rng: Random,
    ) -> None:
        self._config = config
        self._store = mode.store
        self._part = mode
        self._identity = identity
        self._listener = listener
        self._report = report
        self._clock = clock
        self._random = rng

    async def run(self, serving: Callable[[str], None]) -> None:
        """Serve, and lead while elected, until cancelled, or until it has to start anew.

        `serving` is called once calls are taken, with the address at which an agent of this host
        finds the remote port. Raises CannotBootError for a control socket that cannot be had.
        """
        state_dir = StateDir(self._config.state_dir)
        address, port = self._part.address, get_port(self._listener)
        near = listens_everywhere(self._config)
        services = Servicers(
            self._store,
            self._clock,
            self._random,
            self._identity.node_id,
            partial(NodeCertificates.load, state_dir),
            address=lambda: address.text,
            wildcard_port=port if near else 0,
            why_single_manager=self._part.why_single_manager,
        )
        certificates = await asyncio.to_thread(NodeCertificates.load, state_dir)
        server = make_server(
            (*services.all, self._part.servicer, self._part.health),
            Authorizer(self._identity, partial(current_role, self._store), self._leads),
            certificates=certificates,
            clock=self._clock,
            rng=self._random,
            leader=self._part.leader,
            handover_socket=self._part.handoff_socket,
        )
        server.accept_from(self._listener)
        server.listen_control(self._config.listen_control_api, self._config.control_group)
        remote = await address.refresh() or self._config.listen_remote_api
        leadership = Leadership(
            self._store,
            lambda: leader_components(
                self._store,
                self._clock,
                self._random,
                *services.leader_components,
                *self._part.components,
                Introducer(self._store, self._clock, self._random),
                csi_plugins=self._config.csi_plugin,
            ),
        )

        def renewed(certificates: NodeCertificates) -> None:
            server.set_certificates(certificates)
            self._part.set_certificates(certificates)
            self._report(CertificateRenewed())

        own = CertificateRenewer(
            self._store,
            services.signer,
            certificates,
            state_dir,
            on_change=renewed,
            leader=self._part.leader,
            clock=self._clock,
            rng=self._random,
        )
        autolock = self._autolock(state_dir, own.mark_key_exposed)
        await autolock.reconcile()  # before an agent of ours reads the file for the first time
        parts: Sequence[Component] = (
            self._store,
            server,
            address,
            Revocation(self._store, server.open_calls),
            leadership,
            autolock,
            own,
            services.dispatcher.serving_clock,
            services.discovery,
            *self._http_pages(),
            ClockJumpMonitor(self._clock),
            MemoryTrimmer(self._clock),
        )
        async with asyncio.TaskGroup() as group:
            running = [group.create_task(one.run()) for one in parts]
            log.info(
                "manager is serving",
                extra=fields(control=self._config.listen_control_api, remote=remote),
            )
            serving(join_host_port("127.0.0.1", port) if near else remote)
            await self._part.run()
            for task in running:
                task.cancel()

    def _http_pages(self) -> Sequence[Component]:
        if not (self._config.listen_metrics or self._config.listen_debug):
            return ()
        # Most managers have none, and start faster and smaller without an HTTP server's modules.
        from workers.manager.monitoring.http_pages import HttpPages  # noqa: PLC0415

        return (HttpPages(self._config, self._store),)

    def _leads(self) -> bool:
        leader = self._part.leader
        return leader is None or leader.is_local

    def _autolock(self, state_dir: StateDir, exposed: Callable[[], None]) -> Autolock:
        def changed(key: bytes) -> None:
            self._report(UnlockKey(unlock_key.encode(key) if key else ""))

        return Autolock(
            self._store,
            state_dir.node_key,
            reencrypt=self._part.reencrypt,
            on_change=changed,
            on_key_exposed=exposed,
            clock=self._clock,
            rng=self._random,
        )
