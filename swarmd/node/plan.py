"""What is known of a node to the workers that should exist (pure)."""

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
    Configure,
    Down,
    Locked,
    LogLevel,
    Managers,
    NodeChanged,
    UnlockKey,
)

AGENT_WORKER: Final = "agent"
MANAGER_WORKER: Final = "manager"
ETCD_WORKER: Final = "etcd"
WEB_WORKER: Final = "web"
NAMES_WORKER: Final = "names"
OPTIONAL: Final = frozenset({WEB_WORKER, NAMES_WORKER})
"""No node waits for one of these, or ends with it."""
STOP_ORDER: Final = (WEB_WORKER, AGENT_WORKER, MANAGER_WORKER, ETCD_WORKER, NAMES_WORKER)
"""An agent needs a manager to say its last words to, and a manager its store; never the reverse."""

# An X.509 name says the organizational unit, which is the role, as its object id (2.5.4.11) and a
# short string: its type, its length, its text.
_ROLE_IN_CERTIFICATE: Final = re.compile(
    rb"\x06\x03\x55\x04\x0b..swarm-(manager|worker)", re.DOTALL
)
_PEM: Final = re.compile(rb"-----BEGIN CERTIFICATE-----(.+?)-----END CERTIFICATE-----", re.DOTALL)


class Need(enum.Enum):
    RUN = enum.auto()  # it does its work
    WAIT = enum.auto()  # its process is there, and waits for its configuration
    ON_CALL = enum.auto()  # its process is there while somebody calls; no node waits for it
    BESIDE = enum.auto()  # it does its work, and no node waits for it


@dataclass(frozen=True, slots=True, kw_only=True)
class NodeFacts:
    """What is known; `role` is empty as long as the node has no certificate."""

    joins: bool = False
    role: str = ""
    node_id: str = ""
    cluster_id: str = ""
    remote_addr: str = ""
    quorum: bool = False  # the store is kept together with other managers
    web: bool = False  # it listens for HTTP
    networked: bool = False  # it carries networks with services on them
    locked: str = ""  # why; empty when it is not
    unlock_key: str = field(default="", repr=False)


def wanted_workers(facts: NodeFacts) -> Mapping[str, Need]:
    """The workers that should exist, in the order in which to start them."""
    web = {WEB_WORKER: Need.ON_CALL} if facts.web else {}
    names = {NAMES_WORKER: Need.BESIDE} if facts.networked else {}
    return {**_own_workers(facts), **web, **names}


def _own_workers(facts: NodeFacts) -> Mapping[str, Need]:
    if facts.locked:
        return {MANAGER_WORKER: Need.RUN, AGENT_WORKER: Need.WAIT}
    if facts.role == MANAGER:
        etcd = {ETCD_WORKER: Need.RUN} if facts.quorum else {}
        return {**etcd, MANAGER_WORKER: Need.RUN, AGENT_WORKER: Need.RUN}
    if facts.role == WORKER or facts.joins:
        return {AGENT_WORKER: Need.RUN}
    return {MANAGER_WORKER: Need.RUN, AGENT_WORKER: Need.WAIT}


def missing(facts: NodeFacts, running: Collection[str]) -> str:
    """Why the node is not ready, in a word or two; empty when it is."""
    if facts.locked:
        return facts.locked
    if not facts.role:
        return "has no certificate yet"
    absent = [name for name in _own_workers(facts) if name not in running]
    return f"waits for {' and '.join(absent)}" if absent else ""


def with_identity(facts: NodeFacts, worker: str, news: NodeChanged) -> NodeFacts:
    """The facts after a worker said this.

    The agent's word on the role always counts. The manager's only on a first node: one that is
    being drained after a demotion still takes itself for a manager.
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
    """The facts after the manager asked for the unlock key, or said which one it is now."""
    if isinstance(news, Locked):
        return replace(facts, locked=news.reason)
    return replace(facts, locked="", unlock_key=news.key)


def role_in_certificate(pem: bytes) -> str:
    """The role that a node's certificate gives it, without a look at its signatures.

    Empty where it cannot be read: the worker that checks it reports what is wrong.
    """
    block = _PEM.search(pem)
    if block is None:
        return ""
    try:
        found = _ROLE_IN_CERTIFICATE.search(binascii.a2b_base64(block.group(1)))
    except binascii.Error:
        return ""
    return found.group(1).decode() if found else ""


def longest_option(config: NodeConfig) -> str:
    """The flag of the option that takes most room."""
    names = (one.name for one in fields(config))
    return "--" + max(names, key=lambda name: len(str(getattr(config, name)))).replace("_", "-")


def config_messages(
    facts: NodeFacts, configure: Configure, level: LogLevel
) -> dict[str, tuple[Down, ...]]:
    """The messages for each wanted worker; none yet for a worker that has to wait."""
    messages: dict[str, tuple[Down, ...]] = {}
    # The key comes first: a configured worker at once reads the files that it opens.
    key = (UnlockKey(facts.unlock_key),) if facts.unlock_key else ()
    for name, need in wanted_workers(facts).items():
        messages[name] = (*key, configure, level) if need is Need.RUN else ()
        if name in OPTIONAL:
            messages[name] = (configure, level)
        if messages[name] and name == AGENT_WORKER and facts.remote_addr:
            messages[name] += (Managers((facts.remote_addr,)),)
    return messages
