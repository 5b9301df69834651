"""Choice of overlay driver: Docker Engine's or swarmd's native one.

The driver is chosen when the network gets its subnet and changes only with `swarmctl network move`.
If both are available, Docker's is the default, as in SwarmKit.

Published ports need an ingress network with the same driver as the tasks, so a mixed cluster has
two ingress networks.
"""

from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from typing import Final

from swarmd import api
from swarmd.api import images, networks
from swarmd.errors import InvalidArgumentError
from swarmd.rules.networking import listening
from swarmd.store import ReadTx

CHOICES: Final = {"nodes": networks.NODES, "engines": networks.OVERLAY}
"""The driver for each value of the `swarmd.carrier` option."""


def available_drivers(tx: ReadTx) -> frozenset[str]:
    """Return the overlay drivers that the cluster can use."""
    available: set[str] = set()
    for node in tx.nodes.find():
        if node.role == api.NodeRole.MANAGER and networks.has_docker_overlay(node):
            continue  # an imported manager has Docker's description until its agent registers
        available |= networks.overlay_drivers(node)
        if available == networks.OVERLAY_DRIVERS:
            break
    return frozenset(available)


def choose(spec: api.NetworkSpec, available: AbstractSet[str]) -> str:
    """Choose the driver for a new network. Raises InvalidArgumentError for an invalid option."""
    requested = spec.driver_config.options.get(networks.CARRIER, "")
    if requested and requested not in CHOICES:
        raise InvalidArgumentError(f"{networks.CARRIER}={requested}: must be nodes or engines")
    if requested:
        return CHOICES[requested]
    return networks.NODES if available == {networks.NODES} else networks.OVERLAY


def unavailable_reason(tx: ReadTx, spec: api.NetworkSpec) -> str:
    """Return why the cluster cannot provide the network, or "" if it can."""
    available = available_drivers(tx)
    try:
        driver = choose(spec, available)
    except InvalidArgumentError as error:  # an early release has stored it
        return str(error)
    name = spec.annotations.name
    if driver in available:
        return ""
    if available:
        return f"network {name} requires {networks.PROVIDER_NAMES[driver]}, but none supports it"
    return (
        f"no node supports network {name}: run `swarmd status` on a node for details. Services can"
        " still use the host, bridge and none networks"
    )


def missing_ingress(tx: ReadTx) -> Iterator[api.Network]:
    """Yield an ingress network for each available driver that lacks one.

    If the cluster has no ingress network at all, the user removed it and none is created.
    """
    ingress = [network for network in tx.networks.find() if networks.is_ingress(network)]
    if not ingress or not all(map(networks.spans_nodes, ingress)):
        return
    existing = {networks.driver(network) for network in ingress}
    used_names = {network.spec.annotations.name for network in tx.networks.find()}
    for choice, driver in CHOICES.items():
        name = f"ingress-{choice}"
        if driver in available_drivers(tx) - existing and name not in used_names:
            options = api.Driver(options={networks.CARRIER: choice})
            if any(networks.is_encrypted(network.spec) for network in ingress):
                options.options[networks.ENCRYPTED] = ""
            spec = api.NetworkSpec(
                annotations=api.Annotations(name=name), ingress=True, driver_config=options
            )
            yield api.Network(spec=spec, driver_state=api.Driver(name=networks.OVERLAY))


def choose_ingress(tx: ReadTx, service: api.Service) -> api.Network | None:
    """Choose a service's ingress network, keeping the current one if its tasks can use it."""
    ingress = [network for network in tx.networks.find() if networks.is_ingress(network)]
    if len(ingress) <= 1:
        return ingress[0] if ingress else None
    current = {vip.network_id for vip in service.endpoint.virtual_ips}
    needed = _required_drivers(tx, service.spec)
    if not needed and current.isdisjoint(network.id for network in ingress):
        needed = set(available_drivers(tx))  # an ingress network outlives the nodes of its driver
        if listening.restricted(service.spec.annotations):
            needed = {networks.NODES}

    def rank(network: api.Network) -> tuple[bool, bool, bool]:
        driver = networks.driver(network)
        return (
            bool(needed) and driver not in needed,
            network.id not in current,
            driver != networks.OVERLAY,
        )

    return min(ingress, key=rank)


def _required_drivers(tx: ReadTx, spec: api.ServiceSpec) -> set[str]:
    """Return the drivers that the service's tasks require regardless of ingress."""
    if images.is_host(spec.task.container.image):
        return {networks.NODES}
    requested = (tx.networks.get(config.target) for config in spec.task.networks or spec.networks)
    return {
        networks.driver(network)
        for network in requested
        if network is not None and networks.spans_nodes(network)
    }
