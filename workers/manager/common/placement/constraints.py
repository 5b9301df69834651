"""Evaluation of placement constraints such as `node.role==manager` or `node.labels.rack!=r1`.

The keys are node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch,
node.labels.NAME and engine.labels.NAME. Values and the two label prefixes are case-insensitive;
other keys and label names are case-sensitive. A missing value is treated as empty. An unknown key
matches no node, regardless of the operator.
"""

import ipaddress
import re
from collections.abc import Callable, Iterable
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.api.enums import enum_name
from swarmd.rules.networking import addresses
from swarmd.rules.scheduling import pairs
from swarmd.rules.scheduling.constraints import Constraint, InvalidConstraintError, parse
from swarmd.rules.scheduling.placement_keys import ENGINE_LABELS, NODE_LABELS

__all__ = ["Constraint", "InvalidConstraintError", "label", "matches", "parse", "value"]

_NUMBER: Final = re.compile(r"[0-9]+", re.ASCII)

_Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def matches(constraints: Iterable[Constraint], node: api.Node) -> bool:
    """Return whether the node satisfies every constraint."""
    return all(_matches(constraint, node) for constraint in constraints)


def label(name: str, node: api.Node) -> str | None:
    """Return the value of a node or engine label: "" if unset, or None for any other key."""
    getter = _label_getter(name)
    return None if getter is None else getter(node)


def value(key: str, node: api.Node) -> str | None:
    """Return the node's value for a constraint key, or None if the key is unknown."""
    if key == "node.ip":
        return node.status.addr
    getter = _GETTERS.get(key) or _label_getter(key)
    return None if getter is None else getter(node)


def _matches(constraint: Constraint, node: api.Node) -> bool:
    if constraint.key == "node.ip":
        return _matches_ip(constraint, node.status.addr)
    if constraint.key == "node.id" and constraint.value.lower() in pairs.aliases(node):
        return constraint.equal
    if constraint.key == "node.hostname" and constraint.value.lower() in nodes.former_hostnames(
        node
    ):
        return constraint.equal
    getter = _GETTERS.get(constraint.key) or _label_getter(constraint.key)
    return getter is not None and constraint.holds(getter(node))


_GETTERS: Final[dict[str, Callable[[api.Node], str]]] = {
    "node.id": lambda node: node.id,
    "node.hostname": lambda node: node.description.hostname,
    "node.role": lambda node: enum_name(
        api.NodeRole, api.NodeRole.MANAGER if pairs.is_on_manager(node) else node.role
    ),
    "node.platform.os": lambda node: node.description.platform.os,
    "node.platform.arch": lambda node: node.description.platform.architecture,
}


def _label_getter(key: str) -> Callable[[api.Node], str] | None:
    lower = key.lower()
    if lower.startswith(NODE_LABELS) and len(key) > len(NODE_LABELS):
        name = key[len(NODE_LABELS) :]
        return lambda node: node.spec.annotations.labels.get(name, "")
    if lower.startswith(ENGINE_LABELS) and len(key) > len(ENGINE_LABELS):
        name = key[len(ENGINE_LABELS) :]
        return lambda node: node.description.engine.labels.get(name, "")
    return None


def _matches_ip(constraint: Constraint, addr: str) -> bool:
    """Match an address or CIDR block. A malformed value matches no node, even with `!=`."""
    node_ip, expected = addresses.parse(addr), addresses.parse(constraint.value)
    if expected is not None:
        return constraint.equal == (node_ip == expected)
    network = _parse_cidr(constraint.value)
    if network is None:
        return False
    return constraint.equal == (node_ip is not None and node_ip in network)


def _parse_cidr(text: str) -> _Network | None:
    _, _, prefix = text.partition("/")
    if not _NUMBER.fullmatch(prefix):  # reject dotted netmasks
        return None
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None
