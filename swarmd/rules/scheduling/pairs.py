"""Pairs: a Docker Engine node and a swarmd node that share a host while it is migrated.

Each task runs on the node whose driver its networks have. The standby node gets no other tasks. The
state is in node labels, which only managers can write.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.api import networks, nodes, tasks
from swarmd.rules.networking import listening
from swarmd.rules.settings import options

PARTNER: Final = "swarmd.pair"
"""The ID of the other node. It is empty while an imported manager waits for its engine."""
STANDBY: Final = "swarmd.pair.standby"
ON_MANAGER: Final = "swarmd.pair.manager"
"""Marks the engine on a manager's host, which satisfies `node.role==manager`."""
ALIASES: Final = "swarmd.aliases"
"""The host's other node IDs. They outlive the pair, so that constraints on them keep matching."""


def partner_id(node: api.Node | None) -> str:
    """Return the ID of the other node on the host, or "" if the node is not paired."""
    return "" if node is None else node.spec.annotations.labels.get(PARTNER, "")


def awaits_engine(node: api.Node | None, task: api.Task) -> bool:
    """Return whether the task needs the engine of an imported manager, which is not paired yet."""
    is_unpaired = node is not None and node.spec.annotations.labels.get(PARTNER) == ""
    return is_unpaired and task_driver(task) == networks.OVERLAY


def aliases(node: api.Node) -> list[str]:
    """Return the other IDs that the node's host has or had."""
    return node.spec.annotations.labels.get(ALIASES, "").split()


def is_standby(node: api.Node) -> bool:
    return STANDBY in node.spec.annotations.labels


def is_on_manager(node: api.Node | None) -> bool:
    return node is not None and ON_MANAGER in node.spec.annotations.labels


def socket_path(manager_id: str) -> Path:
    """Return the socket on which a manager serves the Engine API to its partner's containers."""
    return Path(f"/run/swarmd-pair-{manager_id}.sock")


def required_driver(task: api.Task, attached: Iterable[api.Network]) -> str:
    """Return the overlay driver of the kind of node that the task needs, or "" for either kind."""
    for network in attached:
        if networks.spans_nodes(network):
            return networks.driver(network)
        if networks.is_local(network):
            return networks.OVERLAY
    is_bound = bool(listening.restricted(task.service_annotations))
    if is_bound or tasks.is_host_process(task) or options.needing_swarmd(task):
        return networks.NODES
    return networks.OVERLAY if task.spec.HasField("generic") else ""


def task_driver(task: api.Task) -> str:
    """Return `required_driver` for a task whose networks are allocated."""
    return required_driver(task, (attachment.network for attachment in task.networks))


def serves(node: api.Node, driver: str) -> bool:
    """Return False if the node's partner runs the host's tasks with this `required_driver`."""
    if not partner_id(node):
        return True
    if not driver:
        return not is_standby(node)
    return nodes.is_foreign(node) == (driver == networks.OVERLAY)
