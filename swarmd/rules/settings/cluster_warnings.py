"""Warnings about settings that some or all of the cluster's nodes cannot provide.

swarmctl, Compose files and the Engine API all report them.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmd import api
from swarmd.api import images, networks
from swarmd.api.nodes import has_engine
from swarmd.rules.networking import listening
from swarmd.rules.scheduling.engines import EngineKind
from swarmd.rules.scheduling.placement_keys import unmet

_REASONS: Final = {
    networks.OVERLAY: (
        "only Docker Engines that joined the cluster directly support these networks;"
        f" for swarmd nodes, create them with the driver option {networks.CARRIER}=nodes"
    ),
    networks.NODES: (
        "overlay networking is unavailable; run `swarmd status` on the node for details"
    ),
}


def of_service(spec: api.ServiceSpec, nodes: Sequence[api.Node]) -> list[str]:
    """Return a warning for each constraint and bind address that no node satisfies."""
    return [*unmet(spec.task.placement, nodes), *listening.bind_warnings(spec, nodes)]


def of_attachments(
    task: api.TaskSpec, attached: Iterable[api.Network], nodes: Sequence[api.Node]
) -> Iterator[str]:
    """Yield a warning for each network that excludes nodes that could otherwise run the task."""
    is_process = images.is_host(task.container.image)
    engine = EngineKind.SUPERVISOR if is_process else EngineKind.DOCKER
    for network in attached:
        driver = networks.driver(network)
        if driver not in _REASONS or networks.is_predefined(network):
            continue
        excluded = sorted(
            node.description.hostname or node.id
            for node in nodes
            if driver not in networks.drivers(node) and has_engine(node, engine)
        )
        if excluded:
            yield (
                f"{'tasks' if is_process else 'containers'} attached to"
                f" {network.spec.annotations.name} cannot run on {', '.join(excluded)}:"
                f" {_REASONS[driver]}"
            )
