"""Entry point of the agent process.

Stopping the agent leaves the tasks running for the next agent to adopt. Only a StopTasks message
from the parent process stops them.
"""

import asyncio
import random
from dataclasses import asdict
from functools import partial
from random import Random

import psutil

from swarmd import api
from swarmd.api import exec_requests
from swarmd.clock import Clock, SystemClock
from swarmd.config import NodeConfig
from swarmd.csi.driver import Drivers
from swarmd.ipc.messages import (
    MANAGER,
    WORKER,
    CertificateRenewed,
    Managers,
    Networked,
    NodeChanged,
    Ready,
    StopTasks,
    TasksStopped,
)
from swarmd.ipc.parent_link import ParentLink
from swarmd.logs import fields, get_logger
from swarmd.rpc import task_stats
from swarmd.security import identity
from swarmd.security.certificates import NodeCertificates
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from swarmd.system.etcd_program import etcd_unavailable_reason
from workers.agent.agent import Agent
from workers.agent.artifacts.cache import ArtifactCache
from workers.agent.artifacts.managers import Managers as ArtifactManagers
from workers.agent.calls.exec import ExecHandler
from workers.agent.calls.server import CallServer
from workers.agent.calls.signals import signal_tasks
from workers.agent.calls.stats import send_stats
from workers.agent.certificates.enrollment import enroll
from workers.agent.certificates.renewal import Renewal
from workers.agent.csi.volume_set import VolumeSet
from workers.agent.disk_monitor import DiskMonitor
from workers.agent.executors.choose import Engines, choose_engines
from workers.agent.leases.guard_client import GuardClient
from workers.agent.networks import local_endpoints
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.ingress.mesh import RoutingMesh
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.problems import Problems
from workers.agent.session import description, peers_file, witness
from workers.agent.session.address_monitor import watch_address
from workers.agent.session.description import Describer
from workers.agent.session.dialer import Dialer
from workers.agent.session.manager_contact import STARTUP_GRACE_SECONDS
from workers.agent.session.problem_publisher import ProblemPublisher
from workers.agent.session.remotes import Remote, Remotes
from workers.agent.session.reporter import Reporter
from workers.agent.session.vitals import VitalsSampler
from workers.agent.status import StatusReporter
from workers.agent.task_logs.archive import LogArchive
from workers.agent.task_logs.retained import RetainedLogs
from workers.agent.tasks.config_cache import ConfigCache
from workers.agent.tasks.node_shutdown import shut_down
from workers.agent.tasks.task_db import TaskDb
from workers.agent.tasks.task_set import TaskSet
from workers.agent.worker_metrics import serve_metrics
from workers.program import run_worker

log = get_logger(__name__)


async def main(link: ParentLink) -> None:
    """Join the cluster if necessary, then run the agent until cancelled."""
    clock, rng = SystemClock(), random.SystemRandom()
    state_dir = StateDir(link.config.state_dir)
    problems = Problems()
    engines = choose_engines(link.config.engine_addr, state_dir, clock, rng, link.config)
    await join(link, clock, rng)
    await run_agent(link, engines, clock, rng, problems)


async def join(link: ParentLink, clock: Clock, rng: Random) -> None:
    """Obtain a certificate if the node has none or it has expired, or raise CannotBootError.

    A node with a valid certificate already belongs to a cluster and ignores its join options. A
    manager renews an expired certificate from its own store; `Renewal` contacts the other managers
    only if that takes too long.
    """
    config, state_dir = link.config, StateDir(link.config.state_dir)
    if NodeCertificates.exist(state_dir):
        certificates = await asyncio.to_thread(NodeCertificates.load, state_dir)
        if not (certificates.is_expired(clock.now()) and config.join_token):
            state_dir.join_settings.unlink(missing_ok=True)
            return
        has_store = state_dir.store.exists() or state_dir.quorum.exists()
        if certificates.identity.role == identity.MANAGER and has_store:
            return
        extra = fields(**asdict(node_report(certificates)))
        log.warning("this node's certificate has expired: joining again", extra=extra)
    elif not config.join_addr:
        return
    await enroll(config, state_dir, clock, rng)
    state_dir.join_settings.unlink(missing_ok=True)  # Do not store the token longer than needed.


def node_report(certificates: NodeCertificates, role: str = "") -> NodeChanged:
    """Build the identity report for the parent. `role` overrides the certificate's role."""
    subject = certificates.identity
    is_manager = (role or subject.role) == identity.MANAGER
    return NodeChanged(subject.node_id, subject.cluster_id, MANAGER if is_manager else WORKER)


def known_managers(config: NodeConfig, state_dir: StateDir) -> list[Remote]:
    """Return the managers from the last session, plus the --join-addr address."""
    known = peers_file.load(state_dir.remotes)
    if config.join_addr and config.join_addr not in {remote.addr for remote in known}:
        known.append(Remote("", config.join_addr))
    return known


async def run_agent(  # noqa: PLR0915 - one statement for each component
    link: ParentLink, engines: Engines, clock: Clock, rng: Random, problems: Problems | None = None
) -> None:
    """Assemble the agent's components and run them until cancelled."""
    problems = problems or Problems()
    publisher = ProblemPublisher(problems, clock)
    config, state_dir = link.config, StateDir(link.config.state_dir)
    dialer = Dialer(state_dir, clock)
    link.report(node_report(dialer.certificates, dialer.role))

    volumes = VolumeSet(Drivers(config.csi_plugin), state_dir.volumes, clock, rng)

    async def describe(description: api.NodeDescription) -> None:
        await engines.describe(description)
        await volumes.describe(description)
        await networks.describe(description)
        description.tls_info.CopyFrom(dialer.certificates.tls_info())
        publisher.describe(description)

    def on_renewed() -> None:
        link.report(CertificateRenewed())
        link.report(node_report(dialer.certificates, dialer.role))  # The role may have changed.

    describer = Describer(config, describe)
    remotes = Remotes(rng, known_managers(config, state_dir))
    renewal = Renewal(
        dialer=dialer,
        remotes=remotes,
        session_channel=lambda: agent.channel,
        rejoin=partial(enroll, config, state_dir, clock, rng) if config.join_token else None,
        on_renewed=on_renewed,
        manager_error=partial(etcd_unavailable_reason, config.store),
        clock=clock,
        rng=rng,
    )
    reporter = Reporter(clock, rng)
    artifacts = ArtifactCache(
        ArtifactDirs(state_dir), ArtifactManagers(dialer.dial, remotes, clock), clock
    )
    discovery = Discovery(state_dir.discovery, clock, rng, remotes.address_of)
    node_id = dialer.certificates.identity.node_id
    networks = OverlayDriver(
        node_id,
        discovery,
        state_dir.attachments,
        clock,
        encryption=Encryption(node_id, state_dir.wireguard_key),
        disabled=config.networks == "off",
        data_path=config.data_path_addr,
    )

    async def configure(node: api.Node) -> None:
        await networks.configure(node)
        await engines.configure(node)

    await engines.configure(_initial_node(dialer, config.hostname))
    async with (
        TaskDb(state_dir.tasks_db, clock, rng) as db,
        volumes,
        asyncio.TaskGroup() as base,
        asyncio.TaskGroup() as group,  # Exits first: its cleanup needs the engines and database.
    ):
        base.create_task(engines.run())
        base.create_task(db.run())
        mesh = RoutingMesh(node_id, discovery, clock)
        log_archive = LogArchive(state_dir.retained_logs, config.max_retained_log_bytes, clock)
        tasks = TaskSet(
            engines=engines,
            db=db,
            reporter=reporter,
            directory=state_dir.tasks,
            clock=clock,
            rng=rng,
            volumes=volumes,
            networks=networks,
            retain_logs=log_archive.retain,
            router=mesh,
            artifacts=artifacts,
            config_cache=ConfigCache(state_dir.tasks_db.with_name("configs")),
            boot_time=psutil.boot_time(),
            guard=GuardClient(state_dir.leases, engines.url_of),
        )
        calls = CallServer(
            {
                "signal": partial(signal_tasks, tasks),
                exec_requests.OPERATION: ExecHandler(
                    tasks, config.hostname, enabled=config.exec != "disabled"
                ),
                task_stats.OPERATION: partial(send_stats, tasks, clock),
            },
            clock,
            rng,
        )
        agent = Agent(
            dial=dialer.dial,
            describe=describer.describe,
            configure=configure,
            on_message=renewal.handle_message,
            tasks=tasks,
            reporter=reporter,
            remotes=remotes,
            peers=state_dir.remotes,
            clock=clock,
            rng=rng,
            retained_logs=RetainedLogs(log_archive, node_id, clock),
            certificate_expiry=dialer.certificate_expiry,
            vitals=VitalsSampler(lambda: dialer.certificates).sample,
            watch_address=watch_address,
            session_tasks=(
                discovery.follow,
                partial(witness.follow, clock=clock),
                calls.follow,
                publisher.follow,
            ),
        )
        group.create_task(tasks.run())
        group.create_task(calls.run())
        group.create_task(mesh.run(tasks.task_statuses))
        group.create_task(local_endpoints.publish(agent, tasks, networks, discovery, clock))
        group.create_task(renewal.run())
        group.create_task(serve_metrics(config.listen_metrics, tasks, lambda: dialer.role, clock))
        group.create_task(log_archive.run(tasks.assigned))
        group.create_task(artifacts.run(tasks.live))
        stop_requested = asyncio.Event()
        group.create_task(_handle_parent_messages(link, remotes, dialer, stop_requested))
        group.create_task(_stop_tasks_on_request(link, stop_requested, agent, tasks, clock))
        status = StatusReporter(
            link, agent, tasks, engines, networks=networks, mesh=mesh, problems=problems
        )
        group.create_task(status.run(clock))
        group.create_task(DiskMonitor(state_dir, problems, clock).run())
        group.create_task(_report_dns_demand(link, discovery, dialer))
        group.create_task(agent.run())
        await _wait_ready(agent, has_joined=bool(db.records) or state_dir.remotes.exists())
        status.report()
        link.report(Ready())


async def _wait_ready(agent: Agent, *, has_joined: bool) -> None:
    """Wait for a session. An established member of a cluster is also ready without one."""
    await agent.wait_registered(STARTUP_GRACE_SECONDS)
    if agent.rejection or not has_joined:
        await agent.wait_registered()


async def _stop_tasks_on_request(
    link: ParentLink, requested: asyncio.Event, agent: Agent, tasks: TaskSet, clock: Clock
) -> None:
    await requested.wait()
    await shut_down(agent, tasks, clock)
    link.report(TasksStopped())


def _initial_node(dialer: Dialer, hostname: str) -> api.Node:
    """Build the minimal node object that templates need before the first session."""
    node_id = dialer.certificates.identity.node_id
    return api.Node(id=node_id, description=description.describe_host(hostname))


async def _handle_parent_messages(
    link: ParentLink, remotes: Remotes, dialer: Dialer, stop_requested: asyncio.Event
) -> None:
    async for message in link.updates():
        if isinstance(message, Managers):
            remotes.prefer(message.addrs)
        elif isinstance(message, StopTasks):
            stop_requested.set()
        elif isinstance(message, CertificateRenewed):
            await dialer.reload()
            link.report(node_report(dialer.certificates, dialer.role))


async def _report_dns_demand(link: ParentLink, discovery: Discovery, dialer: Dialer) -> None:
    """Notify the parent whenever this node starts or stops needing a DNS server."""
    reported: bool | None = None
    async for _ in discovery.changes():
        # Every capable node attaches to ingress at startup, but most have no services to resolve.
        is_attached = dialer.certificates.identity.node_id in discovery.nodes
        needed = is_attached and bool(discovery.services or discovery.tasks)
        if needed != reported:
            link.report(Networked(needed))
            reported = needed


if __name__ == "__main__":
    run_worker("agent", main)
