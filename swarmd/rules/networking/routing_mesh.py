"""The fallback for clusters without a routing mesh, shared by flags, Compose and the Engine API."""

from collections.abc import Iterable, Sequence

from swarmd import api
from swarmd.api import images, networks
from swarmd.api.nodes import has_engine
from swarmd.rules.networking import listening
from swarmd.rules.scheduling.engines import EngineKind


def drivers(nodes: Sequence[api.Node]) -> frozenset[str]:
    """Return the overlay drivers that any of the nodes offers."""
    return frozenset(driver for node in nodes for driver in networks.overlay_drivers(node))


def is_available(spec: api.ServiceSpec, nodes: Sequence[api.Node]) -> bool:
    """Return whether the service's tasks can use overlay networks and ingress ports."""
    usable = drivers(nodes)
    return networks.NODES in usable if images.is_host(spec.task.container.image) else bool(usable)


def covers_process_nodes(nodes: Iterable[api.Node]) -> bool:
    """Return whether every node that runs host processes supports swarmd's overlay driver."""
    process_nodes = (node for node in nodes if has_engine(node, EngineKind.SUPERVISOR))
    return all(networks.NODES in networks.drivers(node) for node in process_nodes)


def no_driver_warning(network_names: Iterable[str]) -> str:
    """Return the warning for networks that are left out of a spec in a cluster without overlays."""
    return (
        f"there is no network driver: nothing is attached to {', '.join(network_names)}; containers"
        " use their engine's default network, and host processes use the host network"
    )


def fall_back(ports: Iterable[api.PortConfig]) -> list[str]:
    """Switch the user's ingress ports to host mode, and return a warning if there were any."""
    own = (port for port in ports if not listening.is_domain_port(port))
    ingress = [port for port in own if port.publish_mode != api.PortConfig.PublishMode.HOST]
    if not ingress:
        return []
    for port in ingress:
        port.publish_mode = api.PortConfig.PublishMode.HOST
    numbers = ", ".join(str(port.published_port or port.target_port) for port in ingress)
    warning = (
        f"there is no routing mesh: port {numbers} is open only where the program runs (mode=host)"
    )
    return [warning]
