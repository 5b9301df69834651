"""Track what this version stores or does that the previous version would misread.

During an upgrade, either version may be the leader. Each node therefore advertises the entries of
SINCE, and the store accepts a new kind of object only once all managers do. The code that writes a
new field, or that needs a new agent, checks its entry with `check_readable` or `reads`.

A cluster spans one version, so the next version deletes these checks. It still advertises the
names, because this version's nodes look for them.
"""

from collections.abc import Iterable
from typing import Final

from swarmd import api
from swarmd.api import nodes
from swarmd.errors import FailedPreconditionError, UnavailableError

SINCE: Final[dict[str, str]] = {"service.default-labels": "0.9.0", "service.runs": "0.9.0"}
"""The version that has added each kind of object or feature."""

_PREVIOUS: Final = """
    backup service.schedule network.carrier network.encrypted network.vip lease pause node.probe
    service.node-loss service.artifact node.call command pin revision stack_history service.canary
    setting alert delivery success service.option task.logs service.artifact-path
    service.artifact-setup service.restart-max-delay service.directories service.sandbox deployment
    node.pair setting.alert-format grant data proxy domain service.lifecycle service.migration
    service.health service.socket service.domains service.secret-env service.private-network
    service.artifact-writable grant.limits record node.reboot service.secret-env-format
    service.data-name proxy.routing deployment.operation revision.deleted-upload
    setting.revision-history-limit deployment.change stack.gate proxy.headers task.build
"""
"""The names that 0.8.0 looks for. Its leader refuses whatever a manager does not advertise."""

PLUGIN: Final = "Store"
"""The engine plugin type that nodes use to advertise the names."""


def describe(node: api.NodeDescription) -> None:
    """Advertise the names in the node description."""
    for name in (*_PREVIOUS.split(), *SINCE):
        node.engine.plugins.add(type=PLUGIN, name=name)


def reads(node: api.Node, name: str) -> bool:
    """Return whether the node advertises the name."""
    plugins = node.description.engine.plugins
    return any(plugin.type == PLUGIN and plugin.name == name for plugin in plugins)


def check_readable(name: str, managers: Iterable[api.Node]) -> None:
    """Raise unless every manager advertises an entry of SINCE. A sole manager is exempt.

    The error is UnavailableError if the only obstacle is a manager that has not reported yet.
    """
    managers = list(managers)
    unaware = [node for node in managers if len(managers) > 1 and not reads(node, name)]
    if older := [node for node in unaware if not nodes.is_foreign(node)]:
        raise FailedPreconditionError(
            f"{name} needs swarmd {SINCE[name]} on every manager: upgrade {_hosts(older)}"
        )
    if unaware:
        raise UnavailableError(
            f"{name} needs the version of every manager: wait until {_hosts(unaware)} has joined"
        )


def _hosts(members: Iterable[api.Node]) -> str:
    return ", ".join(sorted(node.description.hostname or node.id for node in members))
