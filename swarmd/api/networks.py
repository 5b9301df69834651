"""Helpers for network objects and for the network drivers that nodes support."""

from ipaddress import IPv4Network
from typing import Final

from swarmd import api

PREDEFINED: Final = "com.docker.swarm.predefined"
OVERLAY: Final = "overlay"
NODES: Final = "swarmd"
"""The name of swarmd's overlay driver, and of the plugin that advertises it."""
OVERLAY_DRIVERS: Final = frozenset({OVERLAY, NODES})
"""The drivers of networks that span nodes."""
SOCKET_ADVICE: Final = "through swarmd's socket on its host (see `swarmctl context`)"
"""How to run a standalone container on a network of swarmd's driver."""
PROVIDER_NAMES: Final = {NODES: "swarmd nodes", OVERLAY: "Docker Engines"}
CARRIER: Final = "swarmd.carrier"
"""The driver option that selects swarmd's or Docker Engine's overlay implementation."""
MOVED_AT: Final = "swarmd.moved-at"
"""The driver state option with the version at which the network last changed drivers."""
HOST_SUBNET: Final = "HostSubnet"
"""The plugin type that advertises the subnets of a node's host."""
HOST_ROUTE: Final = "HostRoute"
"""The plugin type that advertises a host's other routed ranges, name servers and gateways."""
HOST_BLOCK: Final = "HostBlock"
"""The plugin type that advertises the private blocks of the networks around a node's host."""
PRIVATE_BLOCKS: Final = tuple(map(IPv4Network, ("10.0.0.0/8", "172.16.0.0/12", "192.168.0.0/16")))
ROUTED_POOL: Final = "swarmd.routed-pool"
"""The driver state option of a subnet from a custom address pool that is inside a host route."""
HOST_ADDRESS: Final = "HostAddress"
"""The plugin type that advertises the addresses from which a node may send overlay traffic."""
DATA_PATH: Final = "DataPathAddress"
"""The plugin type that advertises a node's --data-path-addr."""
ENCRYPTED: Final = "encrypted"
"""The driver option that enables encryption between hosts."""
WIREGUARD: Final = "WireGuard"
"""The plugin type that advertises a node's WireGuard public key."""
NO_WIREGUARD: Final = "NoWireGuard"
"""The plugin type that reports why a node does not support WireGuard."""
DNS_TTL_SECONDS: Final = 2
"""The TTL of service DNS records. It is short because tasks are replaced often."""
_INTERNAL: Final = "com.docker.swarm.internal"


def is_ingress(network: api.Network) -> bool:
    """Return whether this is the ingress network. Older swarms mark it by name and label."""
    annotations = network.spec.annotations
    return network.spec.ingress or (
        annotations.name == "ingress" and _INTERNAL in annotations.labels
    )


def is_predefined(network: api.Network) -> bool:
    """Return whether the object represents a built-in node-local network, such as `host`."""
    return network.spec.annotations.labels.get(PREDEFINED) == "true"


def is_allocated(network: api.Network) -> bool:
    """Return whether the network has a driver and addresses, so that tasks can attach."""
    return network.HasField("driver_state") and network.HasField("ipam")


def driver(network: api.Network) -> str:
    """Return the driver name, which defaults to overlay."""
    return network.driver_state.name or network.spec.driver_config.name or OVERLAY


def shown_driver(network: api.Network) -> str:
    """Return the driver name to display. Both overlay implementations appear as `overlay`."""
    name = network.driver_state.name or network.spec.driver_config.name
    return OVERLAY if name == NODES else name


def is_encrypted(spec: api.NetworkSpec) -> bool:
    """Return whether encryption is enabled. Docker clients send the option without a value."""
    return spec.driver_config.options.get(ENCRYPTED, "false") != "false"


def needs_wireguard(network: api.Network) -> bool:
    """Return whether the network is encrypted by swarmd rather than by Docker Engine."""
    return driver(network) == NODES and is_encrypted(network.spec)


def wireguard_key(node: api.Node) -> str:
    """Return the node's WireGuard public key, or "" if it has none."""
    return _plugin_name(node, WIREGUARD)


def can_attach(node: api.Node, network: api.Network) -> bool:
    """Return whether the node can attach to an overlay network."""
    encryption_supported = bool(wireguard_key(node)) or not needs_wireguard(network)
    return driver(network) in overlay_drivers(node) and encryption_supported


def why_no_wireguard(node: api.Node) -> str:
    """Return the node's reason for not supporting WireGuard, or "" if it reports none."""
    return _plugin_name(node, NO_WIREGUARD)


def data_path_address(node: api.Node) -> str:
    """Return the address that the node has chosen for overlay traffic, or "" for the default."""
    return _plugin_name(node, DATA_PATH)


def source_addresses(node: api.Node) -> list[str]:
    """Return the possible sources of a node's overlay traffic, or else its subnets."""
    return plugin_names(node, HOST_ADDRESS) or plugin_names(node, HOST_SUBNET)


def plugin_names(node: api.Node, kind: str) -> list[str]:
    """Return the names of the node's plugins of this type."""
    return [plugin.name for plugin in node.description.engine.plugins if plugin.type == kind]


def _plugin_name(node: api.Node, kind: str) -> str:
    """Return the name of the node's plugin of this type, or "" if it has none."""
    return next(iter(plugin_names(node, kind)), "")


def has_docker_overlay(node: api.Node) -> bool:
    """Return whether the node is a Docker Engine with Docker's overlay driver."""
    return OVERLAY in drivers(node)


def overlay_drivers(node: api.Node) -> frozenset[str]:
    """Return the overlay drivers that the node supports."""
    return OVERLAY_DRIVERS & drivers(node)


def drivers(node: api.Node) -> set[str]:
    """Return all network drivers that the node supports."""
    return {plugin.name for plugin in node.description.engine.plugins if plugin.type == "Network"}


def is_local(network: api.Network) -> bool:
    """Return whether each engine creates the network locally when a task needs it."""
    return driver(network) not in OVERLAY_DRIVERS and not is_predefined(network)


def spans_nodes(network: api.Network) -> bool:
    """Return whether this is an overlay network with addresses allocated by the manager."""
    return bool(network.ipam.configs) and driver(network) in OVERLAY_DRIVERS


def has_moved(copy: api.Network, current: api.Network | None) -> bool:
    """Return whether an overlay network has changed drivers since a task or node copied it."""
    if current is None or not spans_nodes(copy):
        return False
    return copy.driver_state.options.get(MOVED_AT) != current.driver_state.options.get(MOVED_AT)


def gives_virtual_addresses(network: api.Network) -> bool:
    """Return whether services get virtual IPs. With swarmd's driver, names resolve to tasks."""
    return spans_nodes(network) and driver(network) == OVERLAY


def needs_address(service: api.ServiceSpec) -> bool:
    """Return whether the service may need a virtual IP, because it has networks or ports."""
    return bool(service.endpoint.ports or service.task.networks or service.networks)


def has_ingress_port(service: api.ServiceSpec) -> bool:
    """Return whether the service publishes a port in the routing mesh. This requires VIP mode."""
    by_vip = service.endpoint.mode == api.EndpointSpec.ResolutionMode.VIP
    ingress = api.PortConfig.PublishMode.INGRESS
    return by_vip and any(port.publish_mode == ingress for port in service.endpoint.ports)


def complete(attachment: api.NetworkAttachment) -> None:
    """Fill in the fields that Docker Engine reads unchecked. It crashes if they are missing."""
    attachment.network.driver_state.name = driver(attachment.network)
    attachment.network.ipam.driver.SetInParent()
