"""The manager, which connects the store, the API server and the components."""

import asyncio
from collections.abc import Callable, Sequence
from contextlib import AsyncExitStack
from functools import partial
from random import Random

from swarmd.common.clock import Clock
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.ipc.messages import CertificateRenewed, UnlockKey, Up
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.server import make_server
from swarmd.security import unlock_key
from swarmd.security.certificates import NodeCertificates
from swarmd.security.identity import Identity
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from workers.manager.common.guard import supervise
from workers.manager.control.access.audit import Audit
from workers.manager.control.access.gate import Gate
from workers.manager.control.access.supplies import Supplies
from workers.manager.control.access.user_sockets import UserSockets
from workers.manager.features import old_objects
from workers.manager.features.artifacts.space import UploadSpace
from workers.manager.features.artifacts.uploads import Uploads
from workers.manager.features.gossip.introducer import Introducer
from workers.manager.membership.addresses import listens_everywhere
from workers.manager.membership.alone_marker import AloneMarker
from workers.manager.membership.ca.renewal import CertificateRenewer
from workers.manager.membership.ca.revocation import Revocation, current_role
from workers.manager.membership.leadership import Component, Leadership
from workers.manager.membership.quorum.modes import ManagerMode
from workers.manager.membership.startup.autolock import Autolock
from workers.manager.membership.startup.ports import Ports
from workers.manager.reports.monitoring.wall_clock import ClockJumpMonitor
from workers.manager.wiring.components import leader_components
from workers.manager.wiring.servicers import Servicers

log = get_logger(__name__)


class Manager:
    """A cluster manager that runs on an open store."""

    def __init__(
        self,
        *,
        config: NodeConfig,
        mode: ManagerMode,
        identity: Identity,
        ports: Ports,
        report: Callable[[Up], None],
        clock: Clock,
        rng: Random,
    ) -> None:
        self._config = config
        self._store = mode.store
        self._mode = mode
        self._identity = identity
        self._ports = ports
        self._report = report
        self._clock = clock
        self._rng = rng

    async def run(self, on_serving: Callable[[str], None]) -> None:
        """Serve the API, and lead while elected, until cancelled or a restart is needed.

        `on_serving` is called once calls are accepted, with the address that the local agent should
        connect to. Raises CannotBootError if the control socket cannot be bound.
        """
        state_dir = StateDir(self._config.state_dir)
        address, port = self._mode.address, self._ports.remote_port
        is_wildcard = listens_everywhere(self._config)
        space = UploadSpace(
            ArtifactDirs(state_dir).uploads,
            self._store,
            self._clock,
            node_id=self._identity.node_id,
            control=self._config.listen_control_api,
        )
        uploads = Uploads(space, self._store, self._clock)
        await asyncio.to_thread(uploads.delete_partial)
        supplies = Supplies(self._store, self._mode.leader)
        servicers = Servicers(
            self._store,
            self._clock,
            self._rng,
            self._identity.node_id,
            partial(NodeCertificates.load, state_dir),
            address=lambda: address.text,
            wildcard_port=port if is_wildcard else 0,
            why_single_manager=self._mode.why_single_manager,
            uploads=uploads,
            supplies=supplies,
        )
        certificates = await asyncio.to_thread(NodeCertificates.load, state_dir)
        server = make_server(
            (*servicers.all, self._mode.servicer, self._mode.health, self._ports),
            Authorizer(self._identity, partial(current_role, self._store), self._is_leader),
            certificates=certificates,
            clock=self._clock,
            rng=self._rng,
            leader=self._mode.leader,
            policy=Gate(self._store, Audit(self._store, self._mode.leader), supplies).wrap,
            handover_socket=self._mode.handoff_socket,
        )
        await self._ports.serve_remote(server)
        pages = AsyncExitStack()
        page_components = await self._serve_pages(pages)
        server.listen_control(self._config.listen_control_api, self._config.control_group)
        user_sockets = UserSockets(self._config, self._store)
        user_sockets.listen(server)
        remote = await address.refresh() or self._config.listen_remote_api
        leadership = Leadership(
            self._store,
            lambda: leader_components(
                self._store,
                self._clock,
                self._rng,
                *servicers.leader_components,
                *self._mode.components,
                Introducer(self._store, self._clock, self._rng),
                csi_plugins=self._config.csi_plugin,
            ),
            old_objects.repair,
        )

        def on_renewed(certificates: NodeCertificates) -> None:
            server.set_certificates(certificates)
            self._mode.set_certificates(certificates)
            self._report(CertificateRenewed())

        renewer = CertificateRenewer(
            self._store,
            servicers.signer,
            certificates,
            state_dir,
            on_change=on_renewed,
            leader=self._mode.leader,
            clock=self._clock,
            rng=self._rng,
        )
        autolock = self._create_autolock(state_dir, renewer.mark_key_exposed)
        await autolock.reconcile()  # before the local agent first reads the key file
        components: Sequence[Component] = (
            self._store,
            server,
            self._ports,
            address,
            leadership,
            servicers.dispatcher.serving_clock,
            ClockJumpMonitor(self._clock),
        )
        readers: Sequence[Component] = (
            Revocation(self._store, server.open_calls),
            user_sockets,
            autolock,
            AloneMarker(self._store, state_dir.alone, self._clock),
            renewer,
            servicers.dispatcher.probes,
            servicers.discovery,
            uploads,
            space,
            servicers.artifacts.copier,
            *page_components,
        )
        async with pages, asyncio.TaskGroup() as group:
            running = [group.create_task(component.run()) for component in components]
            running.append(group.create_task(server.restore_sockets(self._clock)))
            running += [
                group.create_task(supervise(type(reader).__name__, reader.run, self._store))
                for reader in readers
            ]
            log.info(
                "manager is serving",
                extra=fields(control=self._config.listen_control_api, remote=remote),
            )
            on_serving(self._ports.agent_address(remote))
            await self._mode.run()
            for task in running:
                task.cancel()

    async def _serve_pages(self, stack: AsyncExitStack) -> Sequence[Component]:
        if not (self._config.listen_metrics or self._config.listen_debug):
            return ()
        # Imported lazily to save startup time and memory, since most managers serve no HTTP.
        from workers.manager.reports.monitoring.http_pages import serve_pages  # noqa: PLC0415

        return await serve_pages(
            stack, self._config, self._store, self._identity.node_id, self._ports.open
        )

    def _is_leader(self) -> bool:
        leader = self._mode.leader
        return leader is None or leader.is_local

    def _create_autolock(self, state_dir: StateDir, on_key_exposed: Callable[[], None]) -> Autolock:
        def on_change(key: bytes) -> None:
            self._report(UnlockKey(unlock_key.encode(key) if key else ""))

        return Autolock(
            self._store,
            state_dir.node_key,
            reencrypt=self._mode.reencrypt,
            on_change=on_change,
            on_key_exposed=on_key_exposed,
            clock=self._clock,
            rng=self._rng,
        )
