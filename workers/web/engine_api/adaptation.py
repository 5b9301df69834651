"""Adapt a service spec to a cluster that has no overlay networking.

Overlay networks and the routing mesh are provided by swarmd nodes or by Docker Engines in the
swarm. Without them, host processes use the host's network and containers use their engine's default
network. Ports are then published in host mode, so that the service can still run.
"""

from collections.abc import Mapping, Sequence

from swarmd import api
from swarmd.api import images
from swarmd.api.networks import NODES, driver, is_allocated, is_predefined
from swarmd.rules.labels import STACK
from swarmd.rules.networking import routing_mesh


def adapt(
    spec: api.ServiceSpec, networks: Mapping[str, api.Network], *, has_overlay: bool
) -> list[str]:
    """Modify the spec in place so that it can run, and return a warning for each change.

    `networks` contains the networks that the spec refers to, by ID.
    """
    if has_overlay:
        return []
    warnings = []
    unsupported = [
        attachment
        for attachment in spec.task.networks
        if not is_predefined(networks[attachment.target])
    ]
    if unsupported:
        names = (networks[attachment.target].spec.annotations.name for attachment in unsupported)
        warnings.append(routing_mesh.no_driver_warning(names))
        remaining = [
            attachment for attachment in spec.task.networks if attachment not in unsupported
        ]
        del spec.task.networks[:]
        spec.task.networks.extend(remaining)
    return [*warnings, *routing_mesh.fall_back(spec.endpoint.ports)]


def adapt_stack_process(
    spec: api.ServiceSpec,
    stored: api.ServiceSpec,
    networks: Mapping[str, api.Network],
    nodes: Sequence[api.Node],
) -> list[str]:
    """Apply swarmctl's rules for the host processes of a stack, and return any warnings.

    The Docker CLI adds the default network and the ingress mode to every service, even if they
    exclude nodes. The networks and ports of the `stored` spec are always kept.
    """
    stack = spec.annotations.labels.get(STACK)
    if not (stack and images.is_host(spec.task.container.image)):
        return []
    is_default = routing_mesh.drivers(nodes) == {NODES} and routing_mesh.covers_process_nodes(nodes)
    kept = {attachment.target for attachment in stored.task.networks}
    is_only_network, warnings = len(spec.task.networks) == 1, []
    for attachment in [item for item in spec.task.networks if item.target not in kept]:
        network = networks[attachment.target]
        name = network.spec.annotations.name
        is_implicit = (
            is_only_network
            and name == f"{stack}_default"
            and not network.spec.driver_config.options
        )
        if is_predefined(network):
            spec.task.networks.remove(attachment)
        elif (is_allocated(network) and driver(network) != NODES) or (
            is_implicit and not is_default
        ):
            spec.task.networks.remove(attachment)
            warnings.append(
                f"host processes use the host network instead of {name},"
                " which not every node supports"
            )
    if not is_default:
        ports = (port for port in spec.endpoint.ports if port not in stored.endpoint.ports)
        warnings += routing_mesh.fall_back(ports)
    return warnings
