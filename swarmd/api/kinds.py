"""Since when each kind of stored object exists, and which managers cannot read one yet (pure).

During an upgrade, managers of the old and the new version lead alternately. So a manager's node
says what it can read beyond the first release, and the store takes an object of a newer kind only
once all of them do. A new kind needs a line in SINCE, and nothing else; so does a new field that an
older manager would get wrong, under a name such as `service.schedule`, for whoever writes it to ask
`unaware`.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api

FIRST: Final = "0.1.0"
SINCE: Final[dict[str, str]] = {
    "cluster": FIRST,
    "node": FIRST,
    "service": FIRST,
    "task": FIRST,
    "network": FIRST,
    "secret": FIRST,
    "config": FIRST,
    "extension": FIRST,
    "resource": FIRST,
    "volume": FIRST,
    "breaker": FIRST,
    "journal": FIRST,
    "backup": "0.2.0",
    "service.schedule": "0.2.0",
    "network.carrier": "0.2.0",
    "network.encrypted": "0.2.0",
    "pin": "0.3.0",
    "service.option": "0.3.0",
}
"""The first release that can read each kind of object, by the kind's name in the store."""

PLUGIN: Final = "Store"
"""The type of the plugins by which a node says what it can read."""


def is_new(kind: str) -> bool:
    """Whether there may be managers that cannot read it."""
    return SINCE[kind] != FIRST


def describe(node: api.NodeDescription) -> None:
    """Have it say all that this swarmd can read beyond the first release."""
    for kind in filter(is_new, SINCE):
        node.engine.plugins.add(type=PLUGIN, name=kind)


def unaware(kind: str, managers: Iterable[api.Node]) -> list[api.Node]:
    """The managers that do not announce that they can read it; a single manager need not."""
    found = list(managers)
    if len(found) <= 1 or not is_new(kind):
        return []
    return [one for one in found if not reads(one, kind)]


def reads(node: api.Node, kind: str) -> bool:
    """Whether it announces that it can read that."""
    plugins = node.description.engine.plugins
    return any(one.type == PLUGIN and one.name == kind for one in plugins)
