"""The fallback for clusters without a routing mesh, shared by flags, Compose and the Engine API."""

from collections.abc import Iterable, Sequence

from swarmd import api
from swarmd.api import networks
from swarmd.api.runtime import images
from swarmd.api.settings import kinds


def drivers(nodes: Sequence[api.Node]) -> frozenset[str]:
    """Return the usable overlay drivers. swarmd's own needs support from every manager."""
    offered = frozenset(driver for node in nodes for driver in networks.overlay_drivers(node))
    managers = [node for node in nodes if node.role == api.NodeRole.MANAGER]
    return offered - {networks.NODES} if kinds.unaware("network.carrier", managers) else offered


def is_available(spec: api.ServiceSpec, nodes: Sequence[api.Node]) -> bool:
    """Return whether the service's tasks can use overlay networks and ingress ports."""
    usable = drivers(nodes)
    return networks.NODES in usable if images.is_host(spec.task.container.image) else bool(usable)


def fall_back(ports: Iterable[api.PortConfig]) -> list[str]:
    """Switch the ingress ports to host mode, and return a warning if there were any."""
    ingress = [port for port in ports if port.publish_mode != api.PortConfig.PublishMode.HOST]
    if not ingress:
        return []
    for port in ingress:
        port.publish_mode = api.PortConfig.PublishMode.HOST
    numbers = ", ".join(str(port.published_port or port.target_port) for port in ingress)
    warning = (
        f"there is no routing mesh: port {numbers} is published on the nodes that run a task"
        " (mode=host), and on no others"
    )
    return [warning]
