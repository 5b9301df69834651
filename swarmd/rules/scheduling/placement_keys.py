"""Warnings about placement constraints and preferences that match no node."""

import difflib
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from swarmd import api
from swarmd.api.nodes import former_hostnames
from swarmd.rules.scheduling.constraints import Constraint, parse

NODE_LABELS: Final = "node.labels."
ENGINE_LABELS: Final = "engine.labels."
_PREFIXES: Final = (NODE_LABELS, ENGINE_LABELS)
KEYS: Final = (
    *("node.id", "node.hostname", "node.ip", "node.role"),
    *("node.platform.os", "node.platform.arch"),
)
_ROLES: Final = ("manager", "worker")
_LABEL: Final = re.compile(r"(node|engine)\.labels?\.(.*)", re.IGNORECASE)


def find_mistakes(placement: api.Placement) -> Iterator[tuple[str, int, str]]:
    """Yield (field, index, message) for each well-formed entry that can never match a node."""
    for index, expression in enumerate(placement.constraints):
        (constraint,) = parse([expression])
        if not _is_label(constraint.key) and constraint.key not in KEYS:
            yield (
                "constraints",
                index,
                f"no node matches {expression}: {_suggest_key(constraint.key)}",
            )
        elif (
            constraint.key == "node.role"
            and constraint.equal
            and constraint.value.lower() not in _ROLES
        ):
            yield "constraints", index, f"no node matches {expression}: a role is manager or worker"
    for index, preference in enumerate(placement.preferences):
        key = preference.spread.spread_descriptor
        if not _is_label(key):
            yield (
                "preferences",
                index,
                f"spreading over {key} has no effect: {_suggest_key(key, ())}",
            )


def unmet(placement: api.Placement, nodes: Iterable[api.Node]) -> Iterator[str]:
    """Yield a warning for each required label or hostname that no node has yet."""
    node_list = list(nodes)
    for expression, constraint in zip(
        placement.constraints, parse(placement.constraints), strict=True
    ):
        if constraint.equal and (lookup := _lookup_for(constraint)):
            value_of, hint = lookup
            if not any(constraint.holds(value_of(node)) for node in node_list):
                yield f"no node matches {expression} yet{hint}"


def _lookup_for(constraint: Constraint) -> tuple[Callable[[api.Node], str], str] | None:
    """Return a function that reads the constraint's key from a node, and a hint for setting it."""
    lower = constraint.key.lower()
    if constraint.key == "node.hostname":
        host = constraint.value.lower()
        return (
            lambda node: host if host in former_hostnames(node) else node.description.hostname,
            "",
        )
    if lower.startswith(NODE_LABELS):
        name = constraint.key[len(NODE_LABELS) :]
        hint = f": swarmctl node update --label-add {name}={constraint.value} NODE"
        return lambda node: node.spec.annotations.labels.get(name, ""), hint
    if lower.startswith(ENGINE_LABELS):
        name = constraint.key[len(ENGINE_LABELS) :]
        return lambda node: node.description.engine.labels.get(name, ""), ""
    return None


def _is_label(key: str) -> bool:
    return any(key.lower().startswith(prefix) and key.lower() != prefix for prefix in _PREFIXES)


def _suggest_key(key: str, known: tuple[str, ...] = KEYS) -> str:
    if label := _LABEL.fullmatch(key):
        return f"did you mean {label[1].lower()}.labels.{label[2] or 'NAME'}?"
    if matches := difflib.get_close_matches(key.lower(), known, 1):
        return f"did you mean {matches[0]}?"
    return f"for a node label, use node.labels.{key.rpartition('.')[2] or 'NAME'}"
