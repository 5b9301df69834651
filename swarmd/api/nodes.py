"""Questions about a node: may it run tasks, is it a manager? And how a manager's begins.

Each question takes None too, for a node that is gone: it runs nothing.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api.enums import enum_name

QUORUM_PLUGIN: Final = "Quorum"
"""The type of the plugin by which a node says that it can be one of several managers."""

SHUTTING_DOWN: Final = "node is shutting down"
SHUT_DOWN: Final = "node was shut down"
"""The status messages of a node during and after a clean shutdown."""


def is_ready(node: api.Node | None) -> bool:
    """Its agent has a session."""
    return node is not None and node.status.state == api.NodeStatus.State.READY


def is_down(node: api.Node | None) -> bool:
    """Its agent missed its heartbeats; what it runs is unknown."""
    return node is not None and node.status.state == api.NodeStatus.State.DOWN


def announced_shutdown(node: api.Node | None) -> bool:
    """Return whether the node is shutting down, or is down after a clean shutdown."""
    return node is not None and node.status.message in (SHUTTING_DOWN, SHUT_DOWN)


def is_active(node: api.Node | None) -> bool:
    return node is not None and node.spec.availability == api.NodeSpec.Availability.ACTIVE


def is_paused(node: api.Node | None) -> bool:
    """It keeps its tasks, and gets no new ones."""
    return node is not None and node.spec.availability == api.NodeSpec.Availability.PAUSE


def is_drained(node: api.Node | None) -> bool:
    """It is to give up its tasks."""
    return node is not None and node.spec.availability == api.NodeSpec.Availability.DRAIN


def is_accepted(node: api.Node | None) -> bool:
    return node is not None and node.spec.membership == api.NodeSpec.Membership.ACCEPTED


def is_manager(node: api.Node | None) -> bool:
    """Its role, as its certificate has it; `spec.desired_role` is what it is to become."""
    return node is not None and node.role == api.NodeRole.MANAGER


def is_described(node: api.Node) -> bool:
    """Its agent has described it."""
    return node.HasField("description") and node.description.HasField("engine")


def forms_quorum(node: api.Node) -> bool:
    """Its host has what one of several managers needs, by its agent's last report."""
    return any(one.type == QUORUM_PLUGIN for one in node.description.engine.plugins)


def etcd_version(node: api.Node) -> str:
    """The version of etcd on its host, such as 3.4.23; empty where its agent reported none."""
    names = (one.name for one in node.description.engine.plugins if one.type == QUORUM_PLUGIN)
    return next((name.removeprefix("etcd-") for name in names), "")


def why_too_old(version: str, managers: Iterable[api.Node]) -> str:
    """Why an etcd of that version cannot join those of the managers; empty where it can.

    They work together as the oldest of them does, by its minor version; one below is refused.
    """
    theirs = [found for one in managers if (found := etcd_version(one))]
    oldest = min(theirs, key=_minor, default="")
    if not version or _minor(version) >= _minor(oldest):
        return ""
    return f"its host has etcd {version}, and the managers' is {oldest}: install that one there"


def _minor(version: str) -> tuple[int, ...]:
    return tuple(int(part) for part in version.split(".")[:2] if part.isdecimal())


def is_foreign(node: api.Node) -> bool:
    """Its agent is not swarmd's: stock ones do not say which engines they have."""
    return not any(one.type == "Engine" for one in node.description.engine.plugins)


def set_role(node: api.Node, role: api.NodeRole.ValueType) -> None:
    """Change the node's role at once, and have it ask for a certificate that says so."""
    node.role = role
    node.certificate.status.state = api.IssuanceStatus.State.ROTATE
    if role == api.NodeRole.WORKER:
        node.ClearField("manager_status")


def can_keep_tasks(node: api.Node | None) -> bool:
    """False once its tasks must go elsewhere: it is gone, down or drained."""
    return node is not None and not is_down(node) and not is_drained(node)


def can_take_tasks(node: api.Node | None) -> bool:
    """Its agent is there, and the operator lets it have more."""
    return is_ready(node) and is_active(node)


def why_unavailable(node: api.Node) -> str:
    """Return why the node accepts no new tasks, or "" if it does."""
    if is_drained(node):
        return "drained"
    if is_paused(node):
        return "paused"
    if is_ready(node):
        return ""
    state = enum_name(api.NodeStatus.State, node.status.state).lower()
    return f"{state}: {node.status.message}" if node.status.message else state


def manager_node(node_id: str) -> api.Node:
    """A manager's own node object; its status and description come from the dispatcher."""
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
