"""Questions about a network: whose it is, and whether tasks can be on it yet."""

from typing import Final

from swarmd import api

PREDEFINED: Final = "com.docker.swarm.predefined"
UNAVAILABLE: Final = "network support is unavailable"
"""So begins the reason of a task that waits for what this version does not have."""
OVERLAY: Final = "overlay"
NODES: Final = "swarmd"
"""The driver of a network that swarmd's own nodes carry, and the plugin by which they say so."""
OVERLAY_DRIVERS: Final = frozenset({OVERLAY, NODES})
"""The drivers of networks that span nodes."""
CARRIER: Final = "swarmd.carrier"
"""The option by which a user chooses who carries a network."""
HOST_SUBNET: Final = "HostSubnet"
"""The type of the plugins by which a node says what its host's own networks are."""
ENCRYPTED: Final = "encrypted"
"""The option by which a user wants nothing of a network to be read between the hosts."""
WIREGUARD: Final = "WireGuard"
"""The type of the plugin that has a node's public key, by which it is on encrypted networks."""
NO_WIREGUARD: Final = "NoWireGuard"
"""The type of the plugin by which a node says why it has none."""
DNS_TTL_SECONDS: Final = 2
"""How long an answer to a service's name may be kept: tasks come and go."""
_INTERNAL: Final = "com.docker.swarm.internal"


def is_ingress(network: api.Network) -> bool:
    """It is the ingress network, of published ports; older swarms mark it by its label and name."""
    annotations = network.spec.annotations
    return network.spec.ingress or (
        annotations.name == "ingress" and _INTERNAL in annotations.labels
    )


def is_predefined(network: api.Network) -> bool:
    """It stands for a network that each node has by itself: nothing in it is the cluster's."""
    return network.spec.annotations.labels.get(PREDEFINED) == "true"


def is_allocated(network: api.Network) -> bool:
    """A driver and addresses were found for it; before that no task may be on it."""
    return network.HasField("driver_state") and network.HasField("ipam")


def driver(network: api.Network) -> str:
    """Its name; overlay is meant where none is given."""
    return network.driver_state.name or network.spec.driver_config.name or OVERLAY


def shown_driver(network: api.Network) -> str:
    """As users asked for it, whoever carries it."""
    name = network.driver_state.name or network.spec.driver_config.name
    return OVERLAY if name == NODES else name


def is_encrypted(spec: api.NetworkSpec) -> bool:
    """Docker's clients give the option without a value."""
    return spec.driver_config.options.get(ENCRYPTED, "false") != "false"


def needs_wireguard(network: api.Network) -> bool:
    """It is encrypted, and by swarmd's nodes: engines have a way of their own."""
    return driver(network) == NODES and is_encrypted(network.spec)


def wireguard_key(node: api.Node) -> str:
    """Its public key; empty where it can be on no network that needs one."""
    return _plugin(node, WIREGUARD)


def can_attach(node: api.Node, network: api.Network) -> bool:
    """Whether it can be on that network between nodes."""
    is_able = bool(wireguard_key(node)) or not needs_wireguard(network)
    return driver(network) in overlay_drivers(node) and is_able


def why_no_wireguard(node: api.Node) -> str:
    """As the node says it; empty where it says nothing of the kind."""
    return _plugin(node, NO_WIREGUARD)


def _plugin(node: api.Node, kind: str) -> str:
    """The name of its only one of that type, or nothing."""
    return next((one.name for one in node.description.engine.plugins if one.type == kind), "")


def has_docker_overlay(node: api.Node) -> bool:
    """It is a Docker Engine in the swarm, which carries networks with others of its kind."""
    return OVERLAY in drivers(node)


def overlay_drivers(node: api.Node) -> frozenset[str]:
    """The drivers of the networks between nodes that it can be on."""
    return OVERLAY_DRIVERS & drivers(node)


def drivers(node: api.Node) -> set[str]:
    """Of the networks that containers there can be on."""
    return {one.name for one in node.description.engine.plugins if one.type == "Network"}


def is_local(network: api.Network) -> bool:
    """Each engine makes it for itself, once a task there is on it."""
    return driver(network) not in OVERLAY_DRIVERS and not is_predefined(network)


def spans_nodes(network: api.Network) -> bool:
    """It has its subnet, and whoever is on it an address that the manager gives."""
    return bool(network.ipam.configs) and driver(network) in OVERLAY_DRIVERS


def gives_virtual_addresses(network: api.Network) -> bool:
    """A service has an address of its own there; on our nodes names lead to its tasks."""
    return spans_nodes(network) and driver(network) == OVERLAY


def needs_address(service: api.ServiceSpec) -> bool:
    """Its name may lead to an address of its own: it is on networks, or publishes ports."""
    return bool(service.endpoint.ports or service.task.networks or service.networks)


def has_ingress_port(service: api.ServiceSpec) -> bool:
    """It publishes a port on all nodes: not so where names lead to its tasks themselves."""
    by_vip = service.endpoint.mode == api.EndpointSpec.ResolutionMode.VIP
    ingress = api.PortConfig.PublishMode.INGRESS
    return by_vip and any(port.publish_mode == ingress for port in service.endpoint.ports)


def complete(attachment: api.NetworkAttachment) -> None:
    """Set what Docker Engines read without a look whether it is there: they end where it is not."""
    attachment.network.driver_state.name = driver(attachment.network)
    attachment.network.ipam.driver.SetInParent()
