"""Helpers for node objects.

The state predicates accept None for a deleted node, and return False for it.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api.conditions import NodeCondition
from swarmd.api.enums import enum_name
from swarmd.system.versions import OLDEST_LIVE

QUORUM_PLUGIN: Final = "Quorum"
"""The plugin type that advertises a node's etcd version."""
FORMER_HOSTNAMES: Final = "swarmd.former-hostnames"
"""The node label that lists the other names that `node.hostname` constraints match."""
SSH_ADDRESS: Final = "swarmd.ssh"
"""The node label with the `ssh://` address at which `swarmctl node roll` logs in."""
REBOOTING: Final = "swarmd.rebooting"
"""The node label that `swarmctl node roll --reboot` sets. Its value is the earlier availability."""
_ADDED_BY_PREVIOUS: Final = "task.build"
"""A name that nodes advertise since the previous version. See `kinds.describe`."""
OUTDATED: Final = f"swarmd is older than {OLDEST_LIVE}, so the node gets no new tasks: upgrade it"


def is_ready(node: api.Node | None) -> bool:
    """Return whether the node's agent has a session."""
    return node is not None and node.status.state == api.NodeStatus.State.READY


def is_down(node: api.Node | None) -> bool:
    """Return whether the node missed its heartbeats, so that the state of its tasks is unknown."""
    return node is not None and node.status.state == api.NodeStatus.State.DOWN


def leads_without_agent(node: api.Node | None) -> bool:
    """Return whether the leader's own agent misses its heartbeats. Its tasks are still running."""
    if node is None or not node.manager_status.leader:
        return False
    return NodeCondition.MISSED_HEARTBEATS.holds(node.status)


def announced_shutdown(node: api.Node | None) -> bool:
    """Return whether the node is shutting down, or is down after a clean shutdown."""
    return node is not None and (
        NodeCondition.SHUTTING_DOWN.holds(node.status) or NodeCondition.SHUT_DOWN.holds(node.status)
    )


def is_active(node: api.Node | None) -> bool:
    return node is not None and node.spec.availability == api.NodeSpec.Availability.ACTIVE


def is_paused(node: api.Node | None) -> bool:
    """Return whether the node keeps its tasks but accepts no new ones."""
    return node is not None and node.spec.availability == api.NodeSpec.Availability.PAUSE


def is_drained(node: api.Node | None) -> bool:
    """Return whether the node's tasks must move to other nodes."""
    return node is not None and node.spec.availability == api.NodeSpec.Availability.DRAIN


def is_rebooting(node: api.Node | None) -> bool:
    """Return whether a roll has begun to reboot the node, and has not seen it recover yet."""
    return node is not None and REBOOTING in node.spec.annotations.labels


def is_in_maintenance(node: api.Node | None) -> bool:
    """Return whether an operator has taken the node out of service."""
    return is_drained(node) or is_rebooting(node)


def is_accepted(node: api.Node | None) -> bool:
    return node is not None and node.spec.membership == api.NodeSpec.Membership.ACCEPTED


def is_manager(node: api.Node | None) -> bool:
    """Return whether the current role is manager. `spec.desired_role` may differ."""
    return node is not None and node.role == api.NodeRole.MANAGER


def is_described(node: api.Node) -> bool:
    """Return whether the agent has reported the node's description."""
    return node.HasField("description") and node.description.HasField("engine")


def former_hostnames(node: api.Node) -> list[str]:
    """Return the node's earlier hostnames in lowercase, oldest first."""
    return node.spec.annotations.labels.get(FORMER_HOSTNAMES, "").lower().replace(",", " ").split()


def forms_quorum(node: api.Node) -> bool:
    """Return whether the node reports a usable etcd, which multiple managers require."""
    return any(plugin.type == QUORUM_PLUGIN for plugin in node.description.engine.plugins)


def etcd_version(node: api.Node) -> str:
    """Return the node's etcd version, such as 3.4.23, or "" if it reported none."""
    names = (
        plugin.name for plugin in node.description.engine.plugins if plugin.type == QUORUM_PLUGIN
    )
    return next((name.removeprefix("etcd-") for name in names), "")


def why_too_old(version: str, managers: Iterable[api.Node]) -> str:
    """Return why this etcd version cannot join the managers, or "" if it can.

    An etcd cluster runs at the minor version of its oldest member and rejects anything older.
    """
    versions = [reported for manager in managers if (reported := etcd_version(manager))]
    oldest = min(versions, key=_minor, default="")
    if not version or _minor(version) >= _minor(oldest):
        return ""
    return f"its host has etcd {version}, but the managers use {oldest}: install that version"


def _minor(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())


def is_foreign(node: api.Node) -> bool:
    """Return whether the node runs SwarmKit or Docker Engine.

    A swarmd node advertises its store's kinds even if none of its engines has responded yet.
    """
    return not any(plugin.type in ("Engine", "Store") for plugin in node.description.engine.plugins)


def is_outdated(node: api.Node) -> bool:
    """Return whether the node is connected, and runs a swarmd older than the previous version."""
    names = (plugin.name for plugin in node.description.engine.plugins if plugin.type == "Store")
    return is_ready(node) and not is_foreign(node) and _ADDED_BY_PREVIOUS not in names


def has_engine(node: api.Node, engine: str) -> bool:
    """Return whether a swarmd node advertises this kind of engine."""
    plugins = node.description.engine.plugins
    return any(plugin.type == "Engine" and plugin.name == engine for plugin in plugins)


def set_role(node: api.Node, role: api.NodeRole.ValueType) -> None:
    """Change the node's role immediately, and make it request a new certificate."""
    node.role = role
    node.certificate.status.state = api.IssuanceStatus.State.ROTATE
    if role == api.NodeRole.WORKER:
        node.ClearField("manager_status")


def can_keep_tasks(node: api.Node | None) -> bool:
    """Return False if the node is deleted, down or drained."""
    return node is not None and not is_down(node) and not is_drained(node)


def can_take_tasks(node: api.Node | None) -> bool:
    """Return whether the node is ready and active."""
    return is_ready(node) and is_active(node)


def why_unavailable(node: api.Node) -> str:
    """Return why the node accepts no new tasks, or "" if it does."""
    if is_drained(node):
        return "drained"
    if is_paused(node):
        return "paused"
    if is_ready(node):
        return OUTDATED if is_outdated(node) else ""
    state = enum_name(api.NodeStatus.State, node.status.state).lower()
    return f"{state}: {node.status.message}" if node.status.message else state


def manager_node(node_id: str) -> api.Node:
    """Create a manager's own node object. The dispatcher adds the status and description."""
    return api.Node(
        id=node_id,
        role=api.NodeRole.MANAGER,
        spec=api.NodeSpec(
            desired_role=api.NodeRole.MANAGER,
            membership=api.NodeSpec.Membership.ACCEPTED,
        ),
        certificate=api.Certificate(
            cn=node_id,
            role=api.NodeRole.MANAGER,
            status=api.IssuanceStatus(state=api.IssuanceStatus.State.ISSUED),
        ),
    )
