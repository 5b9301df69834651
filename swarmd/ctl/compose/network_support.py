"""Determine which overlay networks a stack can use, from the drivers that nodes advertise."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from swarmd import api
from swarmd.api.networking import routing_mesh
from swarmd.api.networks import NODES, OVERLAY, overlay_drivers
from swarmd.api.runtime import images
from swarmd.api.scheduling.engines import EngineKind
from swarmd.ctl.compose.objects import LOCAL_NETWORKS
from swarmd.ctl.compose.project import LoadContext
from swarmd.ctl.compose.stack import Stack

_REASONS: Final = {
    OVERLAY: "only Docker Engines that joined the cluster directly support these networks",
    NODES: "overlay networking is unavailable; run `swarmd status` on the node for details",
}


def with_cluster_networks(context: LoadContext, nodes: Sequence[api.Node]) -> LoadContext:
    """Return a copy of the context with the cluster's network capabilities."""
    drivers = routing_mesh.drivers(nodes)
    process_nodes = (node for node in nodes if EngineKind.SUPERVISOR in _node_engines(node))
    all_have_overlay = all(NODES in overlay_drivers(node) for node in process_nodes)
    return replace(context, network_drivers=drivers, process_nodes_have_overlay=all_have_overlay)


def excluded_node_warnings(stack: Stack, nodes: Sequence[api.Node]) -> Iterator[str]:
    """Yield a warning if some nodes could run the stack's tasks but cannot join its networks."""
    driver = NODES if routing_mesh.drivers(nodes) == {NODES} else OVERLAY
    attached = [spec.task for spec in stack.services.values() if _overlay_networks(spec.task)]
    engines = {_required_engine(task) for task in attached}
    excluded = [
        node.description.hostname or node.id
        for node in nodes
        if driver not in overlay_drivers(node) and engines & _node_engines(node)
    ]
    if excluded:
        networks = sorted({name for task in attached for name in _overlay_networks(task)})
        noun = "container" if engines == {EngineKind.DOCKER} else "task"
        yield (
            f"{noun}s attached to {', '.join(networks)} cannot run on "
            f"{', '.join(sorted(excluded))}: {_REASONS[driver]}"
        )


def _overlay_networks(task: api.TaskSpec) -> set[str]:
    return {attachment.target for attachment in task.networks} - LOCAL_NETWORKS


def _required_engine(task: api.TaskSpec) -> str:
    return EngineKind.SUPERVISOR if images.is_host(task.container.image) else EngineKind.DOCKER


def _node_engines(node: api.Node) -> set[str]:
    plugins: Iterable[api.PluginDescription] = node.description.engine.plugins
    return {plugin.name for plugin in plugins if plugin.type == "Engine"}
