"""Placement constraints: `node.role==manager`, `node.labels.rack!=r1`; all of them must hold.

Keys are node.id, node.hostname, node.ip, node.role, node.platform.os, node.platform.arch,
node.labels.NAME and engine.labels.NAME. Values are compared without case; a missing value is the
empty one. The label prefixes are read without case too, the other keys and label names with it.
A key that is none of these fits no node, whatever the operator.
"""

import ipaddress
import re
from collections.abc import Callable, Iterable
from typing import Final

from swarmd import api
from swarmd.api import addresses
from swarmd.api.constraints import Constraint, InvalidConstraintError, parse
from swarmd.api.enums import enum_name
from swarmd.api.placement_keys import ENGINE_LABELS, NODE_LABELS

__all__ = ["Constraint", "InvalidConstraintError", "label", "matches", "parse", "value"]

_NUMBER: Final = re.compile(r"[0-9]+", re.ASCII)

_Network = ipaddress.IPv4Network | ipaddress.IPv6Network


def matches(constraints: Iterable[Constraint], node: api.Node) -> bool:
    """Whether the node satisfies every constraint."""
    return all(_matches(constraint, node) for constraint in constraints)


def label(name: str, node: api.Node) -> str | None:
    """The value of node.labels.NAME or engine.labels.NAME, "" where unset; None for other names."""
    prefixed = _label_of(name)
    return None if prefixed is None else prefixed(node)


def value(key: str, node: api.Node) -> str | None:
    """What the node has for that key, as people read it; None for a key that nobody knows."""
    if key == "node.ip":
        return node.status.addr
    value_of = _VALUES.get(key) or _label_of(key)
    return None if value_of is None else value_of(node)


def _matches(constraint: Constraint, node: api.Node) -> bool:
    if constraint.key == "node.ip":
        return _matches_ip(constraint, node.status.addr)
    value_of = _VALUES.get(constraint.key) or _label_of(constraint.key)
    return value_of is not None and constraint.holds(value_of(node))


_VALUES: Final[dict[str, Callable[[api.Node], str]]] = {
    "node.id": lambda node: node.id,
    "node.hostname": lambda node: node.description.hostname,
    "node.role": lambda node: enum_name(api.NodeRole, node.role),
    "node.platform.os": lambda node: node.description.platform.os,
    "node.platform.arch": lambda node: node.description.platform.architecture,
}


def _label_of(key: str) -> Callable[[api.Node], str] | None:
    lower = key.lower()
    if lower.startswith(NODE_LABELS) and len(key) > len(NODE_LABELS):
        name = key[len(NODE_LABELS) :]
        return lambda node: node.spec.annotations.labels.get(name, "")
    if lower.startswith(ENGINE_LABELS) and len(key) > len(ENGINE_LABELS):
        name = key[len(ENGINE_LABELS) :]
        return lambda node: node.description.engine.labels.get(name, "")
    return None


def _matches_ip(constraint: Constraint, addr: str) -> bool:
    """A malformed value fits no node, not even with !=."""
    node_ip, wanted = addresses.parse(addr), addresses.parse(constraint.value)
    if wanted is not None:
        return constraint.equal == (node_ip == wanted)
    network = _network(constraint.value)
    if network is None:
        return False
    return constraint.equal == (node_ip is not None and node_ip in network)


def _network(text: str) -> _Network | None:
    _, _, prefix = text.partition("/")
    if not _NUMBER.fullmatch(prefix):  # a written-out netmask is not CIDR
        return None
    try:
        return ipaddress.ip_network(text, strict=False)
    except ValueError:
        return None
