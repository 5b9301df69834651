"""The agent process: compose, report ready, run.

Stopping the agent leaves the tasks running for the next agent to adopt. Only a StopTasks message
from the parent process stops them.
"""

import asyncio
import random
from dataclasses import asdict
from functools import partial
from random import Random
from typing import Final

import psutil

from swarmd import api
from swarmd.api import restarts
from swarmd.api import tasks as task_names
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
    Status,
    StopTasks,
    TasksStopped,
)
from swarmd.ipc.parent_link import ParentLink
from swarmd.logs import fields, get_logger
from swarmd.security import identity
from swarmd.security.certificates import NodeCertificates
from swarmd.state.state_dir import StateDir
from swarmd.system.etcd_program import etcd_unavailable_reason
from workers.agent.agent import Agent
from workers.agent.certificates.enrollment import enroll
from workers.agent.certificates.renewal import Renewal
from workers.agent.csi.volume_set import VolumeSet
from workers.agent.executors.choose import Engines, choose_engines
from workers.agent.networks import local_endpoints
from workers.agent.networks.discovery import Discovery
from workers.agent.networks.ingress.mesh import RoutingMesh
from workers.agent.networks.overlay.driver import OverlayDriver
from workers.agent.networks.overlay.encryption import Encryption
from workers.agent.session import description, peers_file
from workers.agent.session.address_monitor import wait_address_change
from workers.agent.session.description import Describer
from workers.agent.session.dialer import Dialer
from workers.agent.session.manager_contact import STARTUP_GRACE_SECONDS
from workers.agent.session.remotes import Remote, Remotes
from workers.agent.session.reporter import Reporter
from workers.agent.session.vitals import VitalsSampler
from workers.agent.tasks.config_cache import ConfigCache
from workers.agent.tasks.node_shutdown import shut_down
from workers.agent.tasks.task_db import TaskDb
from workers.agent.tasks.task_set import TaskSet
from workers.program import run_worker

log = get_logger(__name__)

_STATUS_SECONDS: Final = 1.0
_MAX_LISTED_TASKS: Final = 10


async def main(link: ParentLink) -> None:
    """Be this node's agent until cancelled."""
    clock, chance = SystemClock(), random.SystemRandom()
    state_dir = StateDir(link.config.state_dir)
    engines = choose_engines(link.config.engine_addr, state_dir, clock, chance)
    await join(link, clock, chance)
    await run_agent(link, engines, clock, chance)


async def join(link: ParentLink, clock: Clock, chance: Random) -> None:
    """Get this node a certificate, where it has none or an expired one; raises CannotBootError.

    A node with a certificate is in a cluster already: its join options are ignored.
    A manager's own store gives it a new one; the agent asks others only where that takes long.
    """
    config, state_dir = link.config, StateDir(link.config.state_dir)
    if NodeCertificates.exist(state_dir):
        shown = await asyncio.to_thread(NodeCertificates.load, state_dir)
        if not (shown.is_expired(clock.now()) and config.join_token):
            state_dir.join_settings.unlink(missing_ok=True)
            return
        keeps_store = state_dir.store.exists() or state_dir.quorum.exists()
        if shown.identity.role == identity.MANAGER and keeps_store:
            return
        about = fields(**asdict(node_report(shown)))
        log.warning("this node's certificate has expired: joining again", extra=about)
    elif not config.join_addr:
        return
    await enroll(config, state_dir, clock, chance)
    state_dir.join_settings.unlink(missing_ok=True)  # a token is kept no longer than needed


def node_report(certificates: NodeCertificates, role: str = "") -> NodeChanged:
    """The report on this node to its parent; `role` where it differs from the certificate's."""
    shown = certificates.identity
    is_manager = (role or shown.role) == identity.MANAGER
    return NodeChanged(shown.node_id, shown.cluster_id, MANAGER if is_manager else WORKER)


def known_managers(config: NodeConfig, state_dir: StateDir) -> list[Remote]:
    """The managers of the last session, and the one of --join-addr."""
    known = peers_file.load(state_dir.remotes)
    if config.join_addr and config.join_addr not in {remote.addr for remote in known}:
        known.append(Remote("", config.join_addr))
    return known


async def run_agent(link: ParentLink, engines: Engines, clock: Clock, rng: Random) -> None:
    """Be this node's agent, on these engines, until cancelled."""
    config, state_dir = link.config, StateDir(link.config.state_dir)
    dialer = Dialer(state_dir, clock)
    link.report(node_report(dialer.certificates, dialer.role))

    volumes = VolumeSet(Drivers(config.csi_plugin), state_dir.volumes, clock, rng)

    async def describe(description: api.NodeDescription) -> None:
        await engines.describe(description)
        await volumes.describe(description)
        await networks.describe(description)
        description.tls_info.CopyFrom(dialer.certificates.tls_info())

    def renewed() -> None:
        link.report(CertificateRenewed())
        link.report(
            node_report(dialer.certificates, dialer.role)
        )  # it may say another role than before

    describer = Describer(config, describe)
    remotes = Remotes(rng, known_managers(config, state_dir))
    renewal = Renewal(
        dialer=dialer,
        remotes=remotes,
        session_channel=lambda: agent.channel,
        rejoin=partial(enroll, config, state_dir, clock, rng) if config.join_token else None,
        on_renewed=renewed,
        manager_error=partial(etcd_unavailable_reason, config.store),
        clock=clock,
        rng=rng,
    )
    reporter = Reporter(clock, rng)
    discovery = Discovery(state_dir.discovery, clock, rng, remotes.address_of)
    node_id = dialer.certificates.identity.node_id
    networks = OverlayDriver(
        node_id,
        discovery,
        state_dir.attachments,
        clock,
        encryption=Encryption(node_id, state_dir.wireguard_key),
        disabled=config.networks == "off",
    )

    async def configure(node: api.Node) -> None:
        await networks.configure(node)
        await engines.configure(node)

    await engines.configure(_this_node(dialer, config.hostname))
    async with (
        TaskDb(state_dir.tasks_db, clock, rng) as db,
        volumes,
        asyncio.TaskGroup() as base,
        asyncio.TaskGroup() as group,  # ends first: letting go of tasks needs engines and database
    ):
        base.create_task(engines.run())
        base.create_task(db.run())
        mesh = RoutingMesh(node_id, discovery, clock)
        tasks = TaskSet(
            engines=engines,
            db=db,
            reporter=reporter,
            directory=state_dir.tasks,
            clock=clock,
            rng=rng,
            volumes=volumes,
            networks=networks,
            router=mesh,
            config_cache=ConfigCache(state_dir.tasks_db.with_name("configs")),
            boot_time=psutil.boot_time(),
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
            certificate_expiry=dialer.certificate_expiry,
            vitals=VitalsSampler(lambda: dialer.certificates).sample,
            wait_address_change=wait_address_change,
            session_tasks=(discovery.follow,),
        )
        group.create_task(tasks.run())
        group.create_task(mesh.run(tasks.task_statuses))
        group.create_task(local_endpoints.publish(agent, tasks, networks, discovery, clock))
        group.create_task(renewal.run())
        stop_requested = asyncio.Event()
        group.create_task(_follow(link, remotes, dialer, stop_requested))
        group.create_task(_stop_tasks_on_request(link, stop_requested, agent, tasks, clock))
        group.create_task(
            _say_status(link, agent, tasks, engines, networks=networks, mesh=mesh, clock=clock)
        )
        group.create_task(_say_networked(link, discovery, dialer))
        group.create_task(agent.run())
        await _wait_ready(agent, has_joined=bool(db.records) or state_dir.remotes.exists())
        link.report(Status({"manager": agent.manager, **_outage_facts(agent, tasks)}))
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


def _this_node(dialer: Dialer, hostname: str) -> api.Node:
    """What this host knows of its node before the first session: enough for templates."""
    node_id = dialer.certificates.identity.node_id
    return api.Node(id=node_id, description=description.describe_host(hostname))


async def _follow(
    link: ParentLink, remotes: Remotes, dialer: Dialer, stop_requested: asyncio.Event
) -> None:
    """Do what the parent says."""
    async for message in link.updates():
        if isinstance(message, Managers):
            remotes.prefer(message.addrs)
        elif isinstance(message, StopTasks):
            stop_requested.set()
        elif isinstance(message, CertificateRenewed):
            await dialer.reload()
            link.report(node_report(dialer.certificates, dialer.role))


async def _say_networked(link: ParentLink, discovery: Discovery, dialer: Dialer) -> None:
    """Tell the parent whether names are to be answered here, when that changes."""
    said: bool | None = None
    async for _ in discovery.changes():
        # Each node that can is on ingress from the first; most never have a service to name.
        is_on = dialer.certificates.identity.node_id in discovery.nodes
        needed = is_on and bool(discovery.services)
        if needed != said:
            link.report(Networked(needed))
            said = needed


async def _say_status(
    link: ParentLink,
    agent: Agent,
    tasks: TaskSet,
    engines: Engines,
    *,
    networks: OverlayDriver,
    mesh: RoutingMesh,
    clock: Clock,
) -> None:
    """Tell the parent what `swarmd status` shows, when it changes."""
    reported: dict[str, str] = {}
    while True:
        states = tasks.states()
        by_state = [f"{count} {task_names.state_name(state)}" for state, count in states.items()]
        facts = {
            "tasks": str(states.total()),
            "task_states": ", ".join(sorted(by_state)),
            "engines": ", ".join(engines.names),
            "networks": networks.unavailable_reason or "carried",
            "ports": mesh.unavailable_reason or mesh.port_conflicts,
            "manager": agent.manager,
            "refused": agent.rejection,
            **_outage_facts(agent, tasks),
        }
        if facts != reported:
            link.report(Status(facts))
            reported = facts
        await clock.sleep(_STATUS_SECONDS)


def _outage_facts(agent: Agent, tasks: TaskSet) -> dict[str, str]:
    error = ""
    if not (agent.manager or agent.rejection) and (agent.last_error or tasks.contact.is_outage()):
        reason = agent.last_error or "no response"
        error = f"no manager is reachable ({reason}); this node restarts its tasks itself"
    waiting = tasks.restarts.waiting()
    if len(waiting) > _MAX_LISTED_TASKS:
        waiting[_MAX_LISTED_TASKS:] = [f"and {len(waiting) - _MAX_LISTED_TASKS} more"]
    managers = (manager for manager in tasks.managers() if manager.should_run)
    count = sum(restarts.local_restarts(manager.status) for manager in managers)
    return {
        "manager_error": error,
        "waiting_tasks": "; ".join(waiting),
        "local_restarts": str(count or ""),
    }


if __name__ == "__main__":
    run_worker("agent", main)
