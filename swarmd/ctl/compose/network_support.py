"""Determine which overlay networks a stack can use, from the drivers that nodes advertise."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace

from swarmd import api
from swarmd.api import images
from swarmd.api.networks import CARRIER, NODES, OVERLAY, driver, spans_nodes
from swarmd.ctl.compose.project import LoadContext
from swarmd.ctl.compose.stack import Stack
from swarmd.rules.networking import routing_mesh
from swarmd.rules.settings import cluster_warnings


def with_cluster_networks(
    context: LoadContext, nodes: Sequence[api.Node], existing: Sequence[api.Network] = ()
) -> LoadContext:
    """Return a copy of the context with the cluster's network capabilities."""
    return replace(
        context,
        network_drivers=routing_mesh.drivers(nodes),
        process_nodes_have_overlay=routing_mesh.covers_process_nodes(nodes),
        internal_networks={item.spec.annotations.name for item in existing if item.spec.internal},
        existing_drivers={
            network.spec.annotations.name: driver(network)
            for network in existing
            if spans_nodes(network)
        },
    )


def excluded_node_warnings(
    stack: Stack, nodes: Sequence[api.Node], existing: Iterable[api.Network] = ()
) -> Iterator[str]:
    """Yield a warning for each network that excludes nodes that could run the stack's tasks."""
    tasks = (spec.task for spec in stack.services.values())
    is_detached = any(not (task.networks or images.is_host(task.container.image)) for task in tasks)
    # The stack's own notices cover the networks that its files name.
    if is_detached and not (
        stack.networks or stack.external["network"] or routing_mesh.drivers(nodes)
    ):
        yield routing_mesh.no_driver_warning([f"{stack.name}_default"])
    known = {name: _predict(spec, nodes) for name, spec in stack.networks.items()}
    known |= {network.spec.annotations.name: network for network in existing}
    users = {  # services share networks, and each check reads every node
        (attachment.target, images.is_host(spec.task.container.image)): spec.task
        for spec in stack.services.values()
        for attachment in spec.task.networks
        if attachment.target in known
    }
    for (name, _), task in users.items():
        yield from cluster_warnings.of_attachments(task, [known[name]], nodes)


def _predict(spec: api.NetworkSpec, nodes: Sequence[api.Node]) -> api.Network:
    """Return a new network with the driver that the manager will choose."""
    network = api.Network(spec=spec)
    carrier = spec.driver_config.options.get(CARRIER)
    is_native = carrier == "nodes" if carrier else routing_mesh.drivers(nodes) == {NODES}
    if is_native and spec.driver_config.name == OVERLAY:
        network.driver_state.name = NODES
    return network
