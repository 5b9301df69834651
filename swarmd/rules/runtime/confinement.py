"""What a confined host process requires of a node, and what a node can enforce."""

from enum import StrEnum
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.rules.scheduling.node_problems import clean
from swarmd.rules.settings import options
from swarmd.rules.settings.options import ServiceOptions

MARKER: Final = api.ContainerSpec.Isolation.ISOLATION_PROCESS
_UNMARKED: Final = api.ContainerSpec.Isolation.ISOLATION_DEFAULT
_NETWORK_MARKER: Final = api.ContainerSpec.Isolation.ISOLATION_HYPERV
_PLUGIN: Final = "Confinement"
_REASON_PLUGIN: Final = "NoConfinement"


class Level(StrEnum):
    """The kernel features that a task needs. The values are a wire format."""

    MOUNTS = "mounts"
    """A mount namespace with read-only, hidden or additional paths."""
    SANDBOX = "sandbox"
    """Also a PID namespace and Landlock."""


def level_of(task: api.Task) -> Level | None:
    """Return what the task needs, or None for a container or an unconfined host process."""
    container = task.spec.container
    if not images.is_host(container.image):
        return None
    values = options.of_task(task)
    if values.sandbox:
        return Level.SANDBOX
    needs_copies = values.artifact_writable and not values.artifact_read_only  # or file modes do
    needs_mounts = needs_copies or _has_options(values) or options.has_own_mounts(container)
    return Level.MOUNTS if needs_mounts else None


def _has_options(values: ServiceOptions) -> bool:
    return any(option.confines for option in values.used)


def mark(spec: api.ServiceSpec, old: api.ServiceSpec | None = None) -> None:
    """Set the isolation mode of a confined service, and reset it when the confinement ends.

    Stored specs have this marker, so a spec without it would differ and replace their tasks.
    """
    container, marker = spec.task.container, _marker_of(spec)
    if old is not None and container.isolation == _marker_of(old):
        container.ClearField("isolation")
    if marker and container.isolation in (_UNMARKED, MARKER):
        container.isolation = marker


def _marker_of(spec: api.ServiceSpec) -> api.ContainerSpec.Isolation.ValueType:
    is_process = images.is_host(spec.task.container.image)
    return _marker(options.of_service(spec)) if is_process else _UNMARKED


def _marker(values: ServiceOptions) -> api.ContainerSpec.Isolation.ValueType:
    if values.private_network:
        return _NETWORK_MARKER
    return MARKER if _has_options(values) or values.artifact_writable else _UNMARKED


def is_marked(container: api.ContainerSpec, values: ServiceOptions) -> bool:
    """Return whether the isolation mode is the one that `mark` sets."""
    return container.isolation == _marker(values)


def describe(description: api.NodeDescription, levels: list[Level], reason: str) -> None:
    """Advertise the levels that a node can enforce, and why it lacks the others."""
    for level in levels:
        description.engine.plugins.add(type=_PLUGIN, name=level)
    if reason:
        description.engine.plugins.add(type=_REASON_PLUGIN, name=reason)


def why_unsupported(node: api.Node, level: Level | None) -> str:
    """Return why the node cannot enforce the level, or ""."""
    plugins = node.description.engine.plugins
    if level is None or any((plugin.type, plugin.name) == (_PLUGIN, level) for plugin in plugins):
        return ""
    reported = (clean(plugin.name) for plugin in plugins if plugin.type == _REASON_PLUGIN)
    return next(reported, "") or "the node does not report support for sandboxes"
