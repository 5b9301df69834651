"""Entry point of the agent process.

Stopping the agent leaves the tasks running for the next agent to adopt. Only a StopTasks message
from the parent process stops them.
"""

import asyncio
import contextlib
import random
from dataclasses import asdict
from functools import partial
from random import Random
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock, SystemClock
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.errors import CorruptStateError, SwarmError
from swarmd.ipc.messages import (
    MANAGER,
    WORKER,
    AgentProblem,
    CertificateRenewed,
    Managers,
    NodeChanged,
    Ready,
)
from swarmd.ipc.parent_link import ParentLink
from swarmd.rpc import task_stats
from swarmd.rpc.channel import check_clock
from swarmd.rules import supervisor_programs
from swarmd.rules.lifecycle import reloads
from swarmd.rules.releases import artifacts
from swarmd.rules.runtime import exec_requests, replica_data
from swarmd.rules.scheduling.node_problems import ProblemKind
from swarmd.security import identity
from swarmd.security.certificates import NodeCertificates
from swarmd.state import peers_file
from swarmd.state.peers_file import Remote
from swarmd.state.state_dir import StateDir, remove_file
from swarmd.system.etcd_program import etcd_unavailable_reason
from workers.agent.agent import Agent
from workers.agent.calls.data import DataHandler
from workers.agent.calls.exec import ExecHandler
from workers.agent.calls.server import CallServer
from workers.agent.calls.signals import reload_tasks, signal_tasks
from workers.agent.calls.stats import send_stats
from workers.agent.certificates.enrollment import enroll
from workers.agent.certificates.renewal import Renewal
from workers.agent.common.problems import Problems
from workers.agent.common.remotes import Remotes
from workers.agent.executors.choose import Engines, choose_engines
from workers.agent.reports.worker_metrics import serve_metrics
from workers.agent.session import witness
from workers.agent.session.address_monitor import watch_address
from workers.agent.session.description import Describer
from workers.agent.session.manager_contact import STARTUP_GRACE_SECONDS
from workers.agent.session.problem_publisher import ProblemPublisher
from workers.agent.session.vitals import VitalsSampler
from workers.agent.task_logs.retained import RetainedLogs
from workers.agent.tasks.task_db import TaskDb
from workers.agent.wiring.copied_state import separate_from_original
from workers.agent.wiring.offline import run_offline
from workers.agent.wiring.runtime import NodeHost, Runtime
from workers.common.dialer import Dialer
from workers.common.program import run_worker

log = get_logger(__name__)
_PEERS: Final = "list of managers"
_EARLIER_AGENTS: Final = "earlier agents"
_STABLE_SECONDS: Final = 10.0


async def main(link: ParentLink) -> None:
    """Join the cluster if necessary, then run the agent until cancelled."""
    clock, rng = SystemClock(), random.SystemRandom()
    state_dir = StateDir(link.config.state_dir)
    await asyncio.to_thread(separate_from_original, state_dir)
    problems = Problems()
    engines = choose_engines(
        link.config.engine_addr, state_dir, clock, rng, link.config, problems=problems
    )
    try:
        await join(link, clock, rng)
        await asyncio.to_thread(NodeCertificates.load, state_dir)
    except CorruptStateError as error:
        await run_offline(link, error, engines=engines, problems=problems, clock=clock, rng=rng)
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
            with contextlib.suppress(OSError):
                remove_file(state_dir.join_settings)
            return
        has_store = state_dir.store.exists() or state_dir.quorum.exists()
        if certificates.identity.role == identity.MANAGER and has_store:
            return
        try:
            await check_clock(config.join_addr)
        except SwarmError:
            return  # This host's clock may be wrong, so run the tasks while `Renewal` retries.
        extra = fields(**asdict(node_report(certificates)))
        log.warning("this node's certificate has expired: joining again", extra=extra)
    elif not config.join_addr or (not config.join_token and state_dir.remotes.exists()):
        return
    await enroll(config, state_dir, clock, rng)
    remove_file(state_dir.join_settings)  # Do not store the token longer than needed.


def node_report(certificates: NodeCertificates, role: str = "") -> NodeChanged:
    """Build the identity report for the parent. `role` overrides the certificate's role."""
    subject = certificates.identity
    is_manager = (role or subject.role) == identity.MANAGER
    return NodeChanged(subject.node_id, subject.cluster_id, MANAGER if is_manager else WORKER)


def known_managers(config: NodeConfig, state_dir: StateDir, problems: Problems) -> list[Remote]:
    """Return the managers from the last session, plus the --join-addr address."""
    try:
        known = peers_file.load(state_dir.remotes)
    except CorruptStateError as error:
        known = []
        problems.set(ProblemKind.STATE, str(error), source=_PEERS)
    if config.join_addr and config.join_addr not in {remote.addr for remote in known}:
        known.append(Remote("", config.join_addr))
    return known


async def run_agent(
    link: ParentLink, engines: Engines, clock: Clock, rng: Random, problems: Problems | None = None
) -> None:
    """Assemble the agent's components and run them until cancelled."""
    problems = problems or Problems()
    publisher = ProblemPublisher(problems, clock)
    config, state_dir = link.config, StateDir(link.config.state_dir)
    dialer = Dialer(state_dir, clock, config.listen_control_api)
    node_id = dialer.certificates.identity.node_id
    link.report(node_report(dialer.certificates, dialer.role))

    async def describe(description: api.NodeDescription) -> None:
        await runtime.describe(description)
        description.tls_info.CopyFrom(dialer.certificates.tls_info())
        publisher.describe(description)

    def on_renewed() -> None:
        link.report(CertificateRenewed())
        link.report(node_report(dialer.certificates, dialer.role))  # The role may have changed.

    describer = Describer(config, describe)
    remotes = Remotes(rng, known_managers(config, state_dir, problems))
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
    async with TaskDb(state_dir, clock, problems) as db:
        runtime = Runtime(
            link,
            node_id,
            host=NodeHost(state_dir),
            engines=engines,
            db=db,
            dial=dialer.dial,
            remotes=remotes,
            problems=problems,
            clock=clock,
            rng=rng,
        )
        tasks = runtime.tasks
        data_calls = DataHandler(tasks, runtime.data, config.hostname)
        calls = CallServer(
            {
                replica_data.OPERATION: data_calls,
                artifacts.MAKE_ROOM: runtime.make_room,
                supervisor_programs.START_OPERATION: tasks.gates.start_stack,
                "signal": partial(signal_tasks, tasks),
                reloads.OPERATION: partial(reload_tasks, tasks),
                exec_requests.OPERATION: ExecHandler(
                    tasks, config.hostname, enabled=config.exec != "disabled"
                ),
                task_stats.OPERATION: partial(
                    send_stats, tasks, runtime.list_unpublished_ports, clock
                ),
            },
            clock,
            rng,
        )
        agent = Agent(
            dial=dialer.dial,
            describe=describer.describe,
            configure=runtime.configure,
            on_message=renewal.handle_message,
            tasks=tasks,
            reporter=runtime.reporter,
            remotes=remotes,
            peers=state_dir.remotes,
            clock=clock,
            rng=rng,
            retained_logs=RetainedLogs(runtime.log_archive, node_id, clock),
            certificate_expiry=dialer.certificate_expiry,
            vitals=VitalsSampler(lambda: dialer.certificates).sample,
            watch_address=watch_address,
            session_tasks=(
                runtime.discovery.follow,
                partial(witness.follow, clock=clock),
                calls.follow,
                runtime.data.follow,
                runtime.sites.follow,
                publisher.follow,
            ),
        )
        async with runtime.running(agent) as (group, status):
            group.create_task(calls.run())
            group.create_task(data_calls.discard_partial_copies())
            group.create_task(renewal.run())
            group.create_task(
                serve_metrics(config.listen_metrics, tasks, lambda: dialer.role, clock)
            )
            group.create_task(_handle_parent_messages(link, remotes, dialer, runtime, problems))
            group.create_task(agent.run())
            await _wait_ready(agent, has_joined=bool(db.records) or state_dir.remotes.exists())
            status.report()
            link.report(Ready())
            group.create_task(_clear_earlier_failures(problems, clock))
            await agent.wait_registered()
            problems.set(ProblemKind.STATE, "", source=_PEERS)  # The session replaces the file.


async def _wait_ready(agent: Agent, *, has_joined: bool) -> None:
    """Wait for a session. An established member of a cluster is also ready without one."""
    await agent.wait_registered(STARTUP_GRACE_SECONDS)
    if agent.rejection or not has_joined:
        await agent.wait_registered()


async def _clear_earlier_failures(problems: Problems, clock: Clock) -> None:
    await clock.sleep(_STABLE_SECONDS)
    problems.set(ProblemKind.PROCESSES, "", source=_EARLIER_AGENTS)


async def _handle_parent_messages(
    link: ParentLink, remotes: Remotes, dialer: Dialer, runtime: Runtime, problems: Problems
) -> None:
    async for message in link.updates():
        if isinstance(message, Managers):
            remotes.prefer(message.addrs)
        elif isinstance(message, CertificateRenewed):
            await dialer.reload()
            link.report(node_report(dialer.certificates, dialer.role))
        elif isinstance(message, AgentProblem):
            problems.set(ProblemKind.PROCESSES, message.reason, source=_EARLIER_AGENTS)
        else:
            runtime.handle(message)


if __name__ == "__main__":
    run_worker("agent", main)
