"""Who carries networks in a cluster, as its nodes say it: what a stack can have there (pure)."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final

from swarmd import api
from swarmd.api import images, routing_mesh
from swarmd.api.engines import EngineKind
from swarmd.api.networks import NODES, OVERLAY, overlay_drivers
from swarmd.ctl.compose.objects import LOCAL_NETWORKS
from swarmd.ctl.compose.project import LoadContext
from swarmd.ctl.compose.stack import Stack

_WHY: Final = {
    OVERLAY: "only Docker Engines that joined by themselves carry networks",
    NODES: "`swarmd status` there says why it carries no networks",
}


def with_cluster_networks(around: LoadContext, nodes: Sequence[api.Node]) -> LoadContext:
    """The same, for files that are read for this cluster."""
    found = routing_mesh.drivers(nodes)
    processes = (one for one in nodes if EngineKind.SUPERVISOR in _engines(one))
    everywhere = all(NODES in overlay_drivers(one) for one in processes)
    return replace(around, network_drivers=found, process_nodes_have_overlay=everywhere)


def excluded_node_warnings(stack: Stack, nodes: Sequence[api.Node]) -> Iterator[str]:
    """That its tasks are on networks, which not every node with an engine for them carries."""
    driver = NODES if routing_mesh.drivers(nodes) == {NODES} else OVERLAY
    joined = [spec.task for spec in stack.services.values() if _between_nodes(spec.task)]
    kinds_ = {_engine(task) for task in joined}
    without = [
        one.description.hostname or one.id
        for one in nodes
        if driver not in overlay_drivers(one) and kinds_ & _engines(one)
    ]
    if without:
        on = sorted({name for task in joined for name in _between_nodes(task)})
        what = "container" if kinds_ == {EngineKind.DOCKER} else "task"
        yield f"no {what} on {', '.join(on)} runs on {', '.join(sorted(without))}: {_WHY[driver]}"


def _between_nodes(task: api.TaskSpec) -> set[str]:
    return {one.target for one in task.networks} - LOCAL_NETWORKS


def _engine(task: api.TaskSpec) -> str:
    return EngineKind.SUPERVISOR if images.is_host(task.container.image) else EngineKind.DOCKER


def _engines(node: api.Node) -> set[str]:
    plugins: Iterable[api.PluginDescription] = node.description.engine.plugins
    return {one.name for one in plugins if one.type == "Engine"}
