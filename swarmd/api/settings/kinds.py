"""Track which releases can read each kind of stored object.

During an upgrade, either an old or a new manager may be the leader. Each node therefore advertises
the kinds it supports, and the store accepts a new kind only once all managers do.

A new kind only needs an entry in SINCE. A new field that older managers would misinterpret needs an
entry such as `service.schedule`, and the code that writes it must check `unaware`.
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
    "network.vip": "0.3.0",
    "lease": "0.3.0",
    "pause": "0.3.0",
    "node.probe": "0.3.0",
    "service.node-loss": "0.3.0",
    "service.artifact": "0.3.0",
    "node.call": "0.3.0",
    "command": "0.3.0",
    "pin": "0.3.0",
    "revision": "0.3.0",
    "stack_history": "0.3.0",
    "service.canary": "0.3.0",
    "setting": "0.3.0",
    "alert": "0.3.0",
    "delivery": "0.3.0",
    "success": "0.3.0",
    "service.option": "0.3.0",
    "task.logs": "0.3.0",
    "service.artifact-path": "0.4.0",
    "service.artifact-setup": "0.4.0",
    "service.restart-max-delay": "0.4.0",
    "service.directories": "0.4.0",
    "service.sandbox": "0.4.0",
    "deployment": "0.4.0",
    "node.pair": "0.4.0",
    "setting.alert-format": "0.4.0",
    "grant": "0.4.0",
    "data": "0.5.0",
    "proxy": "0.5.0",
    "domain": "0.5.0",
    "service.lifecycle": "0.5.0",
    "service.migration": "0.5.0",
    "service.health": "0.5.0",
    "service.socket": "0.5.0",
    "service.domains": "0.5.0",
    "service.secret-env": "0.5.0",
    "service.private-network": "0.5.0",
    "service.artifact-writable": "0.5.0",
    "grant.limits": "0.5.0",
    "record": "0.6.0",
    "node.reboot": "0.6.0",
    "service.secret-env-format": "0.6.0",
    "service.data-name": "0.6.0",
    "proxy.routing": "0.6.0",
    "deployment.operation": "0.6.0",
    "revision.deleted-upload": "0.6.0",
    "setting.revision-history-limit": "0.6.0",
    "deployment.change": "0.7.0",
    "stack.gate": "0.7.0",
    "proxy.headers": "0.7.0",
    "task.build": "0.8.0",
    "service.default-labels": "0.9.0",
}
"""The first release that can read each kind of object, by the kind's name in the store."""

PLUGIN: Final = "Store"
"""The engine plugin type that nodes use to advertise supported kinds."""


def is_new(kind: str) -> bool:
    """Return whether the kind was added after the first release."""
    return SINCE[kind] != FIRST


def describe(node: api.NodeDescription) -> None:
    """Advertise all kinds added after the first release in the node description."""
    for kind in filter(is_new, SINCE):
        node.engine.plugins.add(type=PLUGIN, name=kind)


def unaware(kind: str, managers: Iterable[api.Node]) -> list[api.Node]:
    """Return the managers that do not advertise the kind. A sole manager is exempt."""
    nodes = list(managers)
    if len(nodes) <= 1 or not is_new(kind):
        return []
    return [node for node in nodes if not reads(node, kind)]


def reads(node: api.Node, kind: str) -> bool:
    """Return whether the node advertises support for the kind."""
    plugins = node.description.engine.plugins
    return any(plugin.type == PLUGIN and plugin.name == kind for plugin in plugins)
