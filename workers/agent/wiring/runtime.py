"""The components that run this node's tasks. They need neither a manager nor a certificate."""

import asyncio
import contextlib
import os
from collections.abc import AsyncIterator, Callable
from contextlib import AbstractAsyncContextManager
from functools import partial
from random import Random

from grpc import aio

from swarmd import api
from swarmd.api.protos.artifacts_pb2 import SpaceRequest
from swarmd.common.clock import Clock
from swarmd.features.csi.driver import Drivers
from swarmd.ipc.messages import (
    DnsProblem,
    Down,
    ListenerProblem,
    Networked,
    NoManager,
    StopTasks,
    StoreProblem,
    TasksStopped,
)
from swarmd.ipc.parent_link import ParentLink
from swarmd.rpc.node_calls import NodeStream, decode
from swarmd.rules.scheduling import pairs
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from swarmd.state.task_dirs import TaskDirs
from swarmd.system.files.disk_space import Room
from swarmd.system.processes import process_exits
from workers.agent.agent import Agent
from workers.agent.artifacts.cache import ArtifactCache
from workers.agent.artifacts.links import CurrentLinks
from workers.agent.artifacts.managers import Managers
from workers.agent.common.problems import Problems
from workers.agent.common.reclaimer import Reclaimer, Source
from workers.agent.common.remotes import Remotes
from workers.agent.data.reporter import DataReporter
from workers.agent.executors.choose import Engines
from workers.agent.leases.guard_client import GuardClient
from workers.agent.leases.holder import Guard
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.dns import NodeDns
from workers.agent.networks.host import NetworkHost
from workers.agent.networks.ingress.mesh import RoutingMesh
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.networks.proxy.health import Connectivity
from workers.agent.networks.proxy.sites import Sites
from workers.agent.networks.routing import Routing
from workers.agent.reports.disk_monitor import DiskMonitor
from workers.agent.reports.status import StatusReporter
from workers.agent.session import description
from workers.agent.session.reporter import Reporter
from workers.agent.task_logs.archive import LogArchive
from workers.agent.tasks.boots import Boot
from workers.agent.tasks.config_cache import ConfigCache
from workers.agent.tasks.csi.volume_set import VolumeSet
from workers.agent.tasks.outages import Outages
from workers.agent.tasks.probes import Prober
from workers.agent.tasks.removal import Removal
from workers.agent.tasks.task_db import TaskDb
from workers.agent.tasks.task_set import TaskSet
from workers.agent.wiring import own_manager
from workers.agent.wiring.node_shutdown import shut_down
from workers.common.reconcile import reporting_to


class NodeHost:
    """The runtime's access to its host, apart from the engines. The simulation replaces it."""

    def __init__(self, state_dir: StateDir) -> None:
        self.state_dir = state_dir
        self.boot = Boot.current()
        self.network = NetworkHost()
        self.prober = Prober()

    def has_exited(self, pid: int) -> bool:
        try:
            return process_exits.has_exited(pid)
        except OSError:  # The engine reports the task's state later.
            return False

    def guard(self, engines: Engines) -> Guard:
        return GuardClient(self.state_dir, engines.url_of)

    def encryption(self, node_id: str) -> Encryption:
        return Encryption(node_id, self.state_dir.wireguard_key)

    def disk_monitor(self, problems: Problems, clock: Clock, engines: Engines) -> DiskMonitor:
        return DiskMonitor(self.state_dir, problems, clock, engines.image_directories)


class Runtime:
    """The tasks of a node, with their engines, networks, volumes, artifacts and logs."""

    def __init__(
        self,
        link: ParentLink,
        node_id: str,
        *,
        host: NodeHost,
        engines: Engines,
        db: TaskDb,
        dial: Callable[[str], AbstractAsyncContextManager[aio.Channel]],
        remotes: Remotes,
        problems: Problems,
        clock: Clock,
        rng: Random,
    ) -> None:
        config, state_dir = link.config, host.state_dir
        dirs = TaskDirs(state_dir)
        self._link = link
        self._node_id = node_id
        self._engines = engines
        self._db = db
        self._problems = problems
        self._clock = clock
        self._rng = rng
        self._shares_store = os.path.exists(state_dir.quorum)  # noqa: PTH110 - never raises
        self._stop_requested = asyncio.Event()
        self._volumes = VolumeSet(Drivers(config.csi_plugin), state_dir.volumes, clock, rng)
        self._managers = Managers(dial, remotes, clock)
        self._reclaimer = Reclaimer(clock)
        self._artifacts = ArtifactCache(
            ArtifactDirs(state_dir), self._managers, self._reclaimer, clock
        )
        self.data = DataReporter(self._artifacts.dirs, clock)
        self.discovery = Discovery(clock, rng, remotes.address_of)
        self.routing = Routing(node_id, self.discovery, state_dir, host.network, clock)
        self._networks = OverlayDriver(
            node_id,
            self.routing.view,
            state_dir.attachments,
            clock,
            host=host.network,
            encryption=host.encryption(node_id),
            problems=problems,
            disabled=config.networks == "off",
            data_path=config.data_path_addr,
        )
        self.list_unpublished_ports = self._networks.list_unpublished_ports
        self._mesh = RoutingMesh(self.routing, host.network, dirs, clock)
        self._dns = NodeDns(self.routing, state_dir, host.network, clock)
        connectivity = Connectivity(
            lambda: self.tasks.contact.is_connected, self._mesh.list_site_replicas
        )
        self.sites = Sites(state_dir, self._networks.set_proxy_listening, connectivity, clock, rng)
        self._disk_monitor = host.disk_monitor(problems, clock, engines)
        self.log_archive = LogArchive(state_dir.retained_logs, config.max_retained_log_bytes, clock)
        self.reporter = Reporter(clock, rng)
        self._outages = Outages(
            host.network.file(state_dir.outages),
            [record.task for record in db.records if record.assigned],
            boot=host.boot,
            dirs=dirs,
            has_exited=host.has_exited,
            clock=clock,
        )
        self.tasks = TaskSet(
            engines=engines,
            db=db,
            reporter=self.reporter,
            dirs=dirs,
            clock=clock,
            rng=rng,
            volumes=self._volumes,
            networks=self._networks,
            retain_logs=self.log_archive.retain,
            router=self._mesh,
            artifacts=self._artifacts,
            config_cache=ConfigCache(state_dir.tasks_db.with_name("configs"), clock),
            boot=host.boot,
            is_alone=os.path.exists(state_dir.alone),  # noqa: PTH110 - never raises
            guard=host.guard(engines),
            prober=host.prober,
            observe=self.data.observe,
            outages=self._outages,
        )
        self._removal = Removal(self.tasks, state_dir.removed(node_id))

    async def describe(self, node: api.NodeDescription) -> None:
        """Add the engines, volume plugins, networks and outages to a node description."""
        self._outages.describe(node)
        networks = api.NodeDescription()  # Kept apart, so that the order of the plugins is fixed.
        await asyncio.gather(self._engines.describe(node), self._networks.describe(networks))
        await self._volumes.describe(node)
        node.MergeFrom(networks)

    async def configure(self, node: api.Node) -> None:
        await self._networks.configure(node)
        self.routing.loop.wake()
        await self._engines.configure(node)
        if pairs.PARTNER in node.spec.annotations.labels or pairs.socket_path(node.id).is_socket():
            # Imported lazily, like the rest of the Docker executor.
            from workers.agent.executors.docker import pair_socket  # noqa: PLC0415

            await asyncio.to_thread(pair_socket.update, node, self._link.config)

    def handle(self, message: Down) -> None:
        """Apply a message from the parent, if it concerns the tasks."""
        if isinstance(message, StopTasks):
            self._stop_requested.set()
        elif isinstance(message, NoManager):
            self.tasks.contact.give_up()
        elif isinstance(message, StoreProblem):
            self._problems.set(ProblemKind.STORAGE, message.reason, source="store")
        elif isinstance(message, DnsProblem):
            self._problems.set(ProblemKind.NETWORK, message.reason, source="DNS server")
        elif isinstance(message, ListenerProblem):
            self._problems.set(ProblemKind.AGENT, message.reason, source="listeners")

    @contextlib.asynccontextmanager
    async def running(
        self, agent: Agent
    ) -> AsyncIterator[tuple[asyncio.TaskGroup, StatusReporter]]:
        """Run the components until cancelled, in a task group that the caller can add to."""
        # Templates need a minimal node object before the first session.
        host = description.describe_host(self._link.config.hostname)
        await self._engines.configure(api.Node(id=self._node_id, description=host))
        if not self._db.was_lost:
            self._engines.restore([record.task for record in self._db.records])
        await self.tasks.gates.prepare()
        tasks, networks, clock = self.tasks, self._networks, self._clock
        links = CurrentLinks(self._artifacts.dirs, tasks.managers, clock)
        self._reclaimer.sources = self._space_sources(links)
        status = StatusReporter(
            self._link,
            agent,
            tasks,
            self._engines,
            networks=networks,
            mesh=self._mesh,
            problems=self._problems,
        )
        with reporting_to(self._problems.set):
            async with (
                self._volumes,
                asyncio.TaskGroup() as base,
                asyncio.TaskGroup() as group,  # Exits first: its cleanup needs the other group.
            ):
                base.create_task(self._engines.run())
                base.create_task(self._db.run())
                group.create_task(tasks.run())
                group.create_task(self.routing.run(tasks.task_statuses, lambda: networks.node))
                group.create_task(self._mesh.run())
                group.create_task(
                    self._mesh.blocked_peers.run(
                        lambda: networks.node, lambda: tasks.contact.is_connected
                    )
                )
                group.create_task(self._removal.run())
                group.create_task(self._outages.run())
                group.create_task(self.data.run())
                group.create_task(self.sites.run())
                group.create_task(self.log_archive.run(tasks.assigned))
                group.create_task(self._artifacts.run(tasks.live, links))
                group.create_task(self._engines.clean_images(self._managers, self._reclaimer))
                group.create_task(links.run(tasks.changes(), self._artifacts.request_sweep))
                group.create_task(self._stop_tasks_on_request(agent))
                group.create_task(status.run(clock))
                group.create_task(self._disk_monitor.run(self._reclaimer.observe))
                group.create_task(self._reclaimer.run())
                group.create_task(self._dns.run(lambda need: self._link.report(Networked(need))))
                if self._shares_store:
                    control = self._link.config.listen_control_api
                    group.create_task(own_manager.fetch_payloads(control, tasks, clock, self._rng))
                yield group, status

    def _space_sources(self, links: CurrentLinks) -> list[Source]:
        """Return what a short disk loses. Uploads are last, because nothing can recreate them."""
        dirs, control = self._artifacts.dirs, self._link.config.listen_control_api
        return [
            Source(lambda: [dirs.releases], partial(self._artifacts.free, self.tasks.live, links)),
            *(
                Source(store.image_directories, partial(store.free_images, self._managers))
                for store in self._engines.image_stores
            ),
            Source(lambda: [dirs.uploads], partial(own_manager.free_uploads, control)),
        ]

    async def make_room(self, message: bytes, _stream: NodeStream) -> None:
        """Free space for an upload to this node's manager."""
        needed = Room(decode(SpaceRequest, message).bytes)
        await self._reclaimer.make_room(self._artifacts.dirs.uploads, needed)

    async def _stop_tasks_on_request(self, agent: Agent) -> None:
        await self._stop_requested.wait()
        self._outages.begin_shutdown()
        await self.sites.shut_down()
        await shut_down(agent, self.tasks, self._clock)
        self._link.report(TasksStopped())
