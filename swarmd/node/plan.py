"""Decide which subprocesses a node runs, and how they are configured."""

import binascii
import enum
import re
from collections.abc import Collection, Mapping
from dataclasses import dataclass, field, fields, replace
from typing import Final

from swarmd.config import NodeConfig
from swarmd.ipc.messages import (
    MANAGER,
    WORKER,
    AgentProblem,
    Configure,
    DnsProblem,
    Down,
    Failed,
    ListenerProblem,
    Locked,
    LogLevel,
    Managers,
    NodeChanged,
    NoManager,
    Ready,
    Status,
    StoreProblem,
    UnlockKey,
    Up,
)
from swarmd.ipc.subprocesses import (
    AGENT_WORKER,
    ETCD_WORKER,
    MANAGER_WORKER,
    NAMES_WORKER,
    WEB_WORKER,
)
from swarmd.supervision.phases import Phase
from swarmd.supervision.supervisor import WorkerState

OPTIONAL: Final = frozenset({WEB_WORKER, NAMES_WORKER})
"""Subprocesses that do not affect readiness, and whose failure does not stop the node."""

# The role is the X.509 organizational unit, encoded as OID 2.5.4.11 followed by a type byte, a
# length byte and the text.
_ROLE_IN_CERTIFICATE: Final = re.compile(
    rb"\x06\x03\x55\x04\x0b..swarm-(manager|worker)", re.DOTALL
)
_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----", re.DOTALL)


class Need(enum.Enum):
    RUN = enum.auto()  # required and configured
    WAIT = enum.auto()  # started, but waiting for its configuration
    ON_CALL = enum.auto()  # optional, started when a client connects
    BESIDE = enum.auto()  # optional, always running


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """The parent's view of the node. `role` is empty until the node has a certificate."""

    joins: bool = False
    role: str = ""
    node_id: str = ""
    cluster_id: str = ""
    remote_addr: str = ""
    quorum: bool = False  # the store is shared with other managers
    web: bool = False  # the node has HTTP listeners
    networked: bool = False  # a task on this node uses the DNS server
    locked: str = ""  # the reason, if the node is locked
    unlock_key: str = field(default="", repr=False)
    has_tasks: bool | None = None  # None until the agent has reported them
    store_problem: str | None = None  # None until the manager has reported
    dns_problem: str | None = None  # None until the DNS server has had one
    listener_problem: str | None = None  # None until an address has been unavailable
    failures: Mapping[str, str] = field(default_factory=dict)  # transient ones, by subprocess
    agent: WorkerState = WorkerState(AGENT_WORKER)  # noqa: RUF009 - immutable


def wanted_workers(facts: NodeFacts) -> Mapping[str, Need]:
    """Return the subprocesses to run, in start order."""
    web = {WEB_WORKER: Need.ON_CALL} if facts.web else {}
    names = {NAMES_WORKER: Need.BESIDE} if facts.networked else {}
    return {**_required_workers(facts), **web, **names}


def _required_workers(facts: NodeFacts) -> Mapping[str, Need]:
    if facts.locked:
        return {MANAGER_WORKER: Need.RUN, AGENT_WORKER: Need.WAIT}
    if facts.role == MANAGER:
        etcd = {ETCD_WORKER: Need.RUN} if facts.quorum else {}
        return {**etcd, MANAGER_WORKER: Need.RUN, AGENT_WORKER: Need.RUN}
    if facts.role == WORKER or facts.joins:
        return {AGENT_WORKER: Need.RUN}
    # If the manager cannot issue a certificate, the agent may still have tasks to run.
    agent = Need.RUN if MANAGER_WORKER in facts.failures else Need.WAIT
    return {MANAGER_WORKER: Need.RUN, AGENT_WORKER: agent}


def obstacle(facts: NodeFacts) -> str:
    """Return why a node with tasks cannot become ready without a repair, or ""."""
    if is_unsupervised(facts):
        return f"nothing restarts this server's programs, because {_agent_failure(facts.agent)}"
    failures = (facts.failures.get(name, "") for name in _required_workers(facts))
    return next(filter(None, failures), "") if facts.has_tasks else ""


def is_unsupervised(facts: NodeFacts) -> bool:
    """Return whether the node may have tasks, but its agent keeps failing and is not running."""
    agent = facts.agent
    return facts.has_tasks is not False and agent.is_failing and agent.phase is not Phase.RUNNING


def may_give_up(facts: NodeFacts, worker: str) -> bool:
    """Return whether a subprocess that keeps failing stops the node."""
    if worker == AGENT_WORKER:
        return facts.has_tasks is False  # An agent that cannot start never reports its tasks.
    return not facts.has_tasks


def _agent_failure(agent: WorkerState) -> str:
    return f"the agent keeps failing: {agent.reason or agent.last_exit}"


def with_health(facts: NodeFacts, worker: str, news: Up) -> NodeFacts:
    """Apply a message that concerns the node's tasks or the faults of its host."""
    if isinstance(news, Status) and worker == AGENT_WORKER and "tasks" in news.facts:
        return replace(facts, has_tasks=news.facts["tasks"] != "0")
    if isinstance(news, StoreProblem):
        return replace(facts, store_problem=news.reason)
    if isinstance(news, Failed) and news.transient:
        return replace(facts, failures={**facts.failures, worker: news.reason})
    if isinstance(news, Ready):
        others = {name: reason for name, reason in facts.failures.items() if name != worker}
        return replace(facts, failures=others)
    return facts


def with_dns_state(facts: NodeFacts, state: WorkerState) -> NodeFacts:
    """Apply the DNS server's own report, or the reason why it keeps exiting."""
    problem = state.facts.get("problem", "")
    if state.reason and state.restarts > 1:
        problem = f"failed to run the DNS server: {state.reason}"
    return replace(facts, dns_problem=problem) if problem or facts.dns_problem else facts


def with_listeners(facts: NodeFacts, own_problem: str, manager: WorkerState | None) -> NodeFacts:
    """Apply the reasons why the parent and the manager cannot bind their addresses."""
    of_manager = manager.facts.get("listeners", "") if manager and manager.pid else ""
    problem = "; ".join(filter(None, (of_manager, own_problem)))
    if problem or facts.listener_problem:
        return replace(facts, listener_problem=problem and f"{problem}; swarmd keeps trying")
    return facts


def missing(facts: NodeFacts, running: Collection[str]) -> str:
    """Return why the node is not ready, or "" if it is."""
    if facts.locked:
        return facts.locked
    if not facts.role:
        return "waiting for a certificate"
    absent = [
        "API" if name == MANAGER_WORKER else name
        for name in _required_workers(facts)
        if name not in running
    ]
    return f"waiting for its {' and '.join(absent)}" if absent else ""


def with_identity(facts: NodeFacts, worker: str, news: NodeChanged) -> NodeFacts:
    """Apply the identity that a subprocess reported.

    The agent is authoritative for the role. The manager's report is only used if no role is known,
    because a manager that is stopping after a demotion still reports its old role.
    """
    role = news.role if worker == AGENT_WORKER or not facts.role else facts.role
    addr = news.remote_addr or facts.remote_addr
    return replace(
        facts,
        role=role,
        node_id=news.node_id,
        cluster_id=news.cluster_id,
        remote_addr=addr if role == MANAGER else "",
    )


def with_lock(facts: NodeFacts, news: Locked | UnlockKey) -> NodeFacts:
    """Apply the manager's report that it is locked, or its current unlock key."""
    if isinstance(news, Locked):
        return replace(facts, locked=news.reason)
    return replace(facts, locked="", unlock_key=news.key)


def role_in_certificate(pem: bytes) -> str:
    """Extract the role from a node certificate without verifying it.

    Return "" if it is unreadable. The subprocess that verifies the certificate reports the error.
    """
    block = _PEM.search(pem)
    if block is None:
        return ""
    try:
        match = _ROLE_IN_CERTIFICATE.search(binascii.a2b_base64(block.group(1)))
    except binascii.Error:
        return ""
    return match.group(1).decode() if match else ""


def longest_option(config: NodeConfig) -> str:
    """Return the flag of the option with the longest value."""
    names = (option.name for option in fields(config))
    return "--" + max(names, key=lambda name: len(str(getattr(config, name)))).replace("_", "-")


def config_messages(
    facts: NodeFacts, configure: Configure, level: LogLevel
) -> dict[str, tuple[Down, ...]]:
    """Return the configuration messages for each subprocess. Those that must wait get none."""
    messages: dict[str, tuple[Down, ...]] = {}
    # Send the key first, because a subprocess reads the key file as soon as it is configured.
    key = (UnlockKey(facts.unlock_key),) if facts.unlock_key else ()
    for name, need in wanted_workers(facts).items():
        messages[name] = (*key, configure, level) if need is Need.RUN else ()
        if name in OPTIONAL:
            messages[name] = (configure, level)
        if messages[name] and name == AGENT_WORKER and facts.remote_addr:
            messages[name] += (Managers((facts.remote_addr,)),)
        if messages[name] and name == AGENT_WORKER:
            messages[name] += _health_messages(facts)
    return messages


def _health_messages(facts: NodeFacts) -> tuple[Down, ...]:
    has_manager = MANAGER_WORKER in _required_workers(facts)
    messages: tuple[Down, ...] = ()
    if facts.store_problem is not None:
        messages += (StoreProblem(facts.store_problem if has_manager else ""),)
    if facts.dns_problem is not None:
        messages += (DnsProblem(facts.dns_problem if facts.networked else ""),)
    if facts.listener_problem is not None:
        messages += (ListenerProblem(facts.listener_problem),)
    if is_unsupervised(facts) and facts.agent.was_ready:
        # Each agent registers before it exits, so the leader misses no heartbeat.
        messages += (AgentProblem(_agent_failure(facts.agent)),)
    if has_manager and MANAGER_WORKER in facts.failures:
        messages += (NoManager(),)
    return messages
