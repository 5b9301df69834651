"""What a placement may ask of nodes, and a word for what no node can ever have (pure)."""

import difflib
import re
from collections.abc import Callable, Iterable, Iterator
from typing import Final

from swarmd import api
from swarmd.api.constraints import Constraint, parse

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
    """`constraints` or `preferences`, the place there, and why no node fits a sound placement."""
    for index, expression in enumerate(placement.constraints):
        (one,) = parse([expression])
        if not _is_label(one.key) and one.key not in KEYS:
            yield "constraints", index, f"no node fits {expression}: {_meant(one.key)}"
        elif one.key == "node.role" and one.equal and one.value.lower() not in _ROLES:
            yield "constraints", index, f"no node fits {expression}: a role is manager or worker"
    for index, preference in enumerate(placement.preferences):
        key = preference.spread.spread_descriptor
        if not _is_label(key):
            yield "preferences", index, f"{key} spreads over nothing: {_meant(key, ())}"


def unmet(placement: api.Placement, nodes: Iterable[api.Node]) -> Iterator[str]:
    """A sentence for each label or host name that a sound placement wants and no node has yet."""
    known = list(nodes)
    for expression, one in zip(placement.constraints, parse(placement.constraints), strict=True):
        if one.equal and (wanted := _wanted(one)):
            value_of, helps = wanted
            if not any(one.holds(value_of(node)) for node in known):
                yield f"no node fits {expression} yet{helps}"


def _wanted(one: Constraint) -> tuple[Callable[[api.Node], str], str] | None:
    """What a node has for that key, and the command that gives it to one."""
    lower = one.key.lower()
    if one.key == "node.hostname":
        return lambda node: node.description.hostname, ""
    if lower.startswith(NODE_LABELS):
        name = one.key[len(NODE_LABELS) :]
        helps = f": swarmctl node update --label-add {name}={one.value} NODE"
        return lambda node: node.spec.annotations.labels.get(name, ""), helps
    if lower.startswith(ENGINE_LABELS):
        name = one.key[len(ENGINE_LABELS) :]
        return lambda node: node.description.engine.labels.get(name, ""), ""
    return None


def _is_label(key: str) -> bool:
    return any(key.lower().startswith(one) and key.lower() != one for one in _PREFIXES)


def _meant(key: str, known: tuple[str, ...] = KEYS) -> str:
    if label := _LABEL.fullmatch(key):
        return f"did you mean {label[1].lower()}.labels.{label[2] or 'NAME'}?"
    if near := difflib.get_close_matches(key.lower(), known, 1):
        return f"did you mean {near[0]}?"
    return f"a label of nodes is written node.labels.{key.rpartition('.')[2] or 'NAME'}"
