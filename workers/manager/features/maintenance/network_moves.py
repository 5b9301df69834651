"""Moving overlay networks between the driver of Docker Engines and that of swarmd nodes.

A network keeps its ID, so service specs and revisions stay valid. The allocator then replaces the
virtual IPs, and `orchestrators.transfers` the tasks.
"""

from collections.abc import Collection, Iterator, Sequence

from swarmd import api
from swarmd.api import networks, nodes, tasks
from swarmd.errors import FailedPreconditionError, InvalidArgumentError, NotFoundError
from swarmd.rules.networking import listening
from swarmd.rules.scheduling import pairs
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.ipam import drivers, subnets
from workers.manager.common.placement import hosts


def move(tx: WriteTx, network_ids: Sequence[str], driver: str) -> list[str]:
    """Move the networks, and return the risks that the user has to accept.

    Each driver has its own ingress network, which stays. Naming it moves the services that have no
    other network.
    """
    if driver not in drivers.available_drivers(tx):
        raise FailedPreconditionError(
            f"the cluster has no {networks.PROVIDER_NAMES[driver]} with overlay networking: join"
            " one, or run `swarmd status` on a node for the reason"
        )
    selected = [_get_overlay(tx, network_id) for network_id in dict.fromkeys(network_ids)]
    moving = {network.id: network for network in selected if networks.driver(network) != driver}
    _check_complete(tx, moving.keys(), driver)
    affected = [s for s in tx.services.find() if moving.keys() & _deciding_networks(tx, s).keys()]
    for network in moving.values():
        if not networks.is_ingress(network):
            subnets.change_driver(tx, network.id, driver, avoid=moving.values())
    for service in affected:
        if all(map(networks.is_ingress, _deciding_networks(tx, service).values())):
            _switch_ingress(tx, service.id, driver)
    risks = list(_standalone_containers(tx, moving.values(), driver))
    if any(networks.has_ingress_port(service.spec) for service in affected):
        risks += _closed_hosts(tx, driver)
    return risks + [
        f"Docker Engine nodes would open port {port} of {service.spec.annotations.name} on all"
        f" addresses instead of {address}: remove that port first"
        for service in affected
        for port, address in listening.restricted(service.spec.annotations).items()
        if driver == networks.OVERLAY
    ]


def _get_overlay(tx: ReadTx, network_id: str) -> api.Network:
    if (network := tx.networks.get(network_id)) is None:
        raise NotFoundError("network", network_id)
    if not networks.spans_nodes(network):
        name = network.spec.annotations.name
        raise InvalidArgumentError(f"cannot move network {name}: it is not an overlay network")
    return network


def _deciding_networks(tx: ReadTx, service: api.Service) -> dict[str, api.Network]:
    """Return the service's overlay networks. Ingress counts only if there is no other."""
    overlays = list(filter(networks.spans_nodes, hosts.service_networks(tx, service)))
    own = [network for network in overlays if not networks.is_ingress(network)]
    return {network.id: network for network in own or overlays}


def _check_complete(tx: ReadTx, moving: Collection[str], driver: str) -> None:
    """Raise an error if a service would have networks of both drivers, which no node can run."""
    groups = {s.spec.annotations.name: _deciding_networks(tx, s) for s in tx.services.find()}
    missing: dict[str, str] = {}
    while linked := {
        network.id: f"{network.spec.annotations.name} (service {name})"
        for name, group in groups.items()
        if any(key in moving or key in missing for key in group)
        for network in group.values()
        if networks.driver(network) != driver
        if network.id not in moving and network.id not in missing
    }:
        missing |= linked
    if missing:
        raise FailedPreconditionError(
            "networks that share a service must move together: use --all, or add"
            f" {', '.join(sorted(missing.values()))}"
        )


def _switch_ingress(tx: WriteTx, service_id: str, driver: str) -> None:
    ingress = {networks.driver(n): n.id for n in tx.networks.find() if networks.is_ingress(n)}
    if driver not in ingress:
        raise FailedPreconditionError(
            f"the {networks.PROVIDER_NAMES[driver]} have no ingress network: create one with"
            " `swarmctl network create --ingress`"
        )
    service = tx.services.copy(service_id)
    for vip in service.endpoint.virtual_ips:
        if vip.network_id in ingress.values():
            vip.CopyFrom(api.Endpoint.VirtualIP(network_id=ingress[driver]))
    tx.services.update(service)


def _standalone_containers(
    tx: ReadTx, moving: Collection[api.Network], driver: str
) -> Iterator[str]:
    socket = networks.SOCKET_ADVICE if driver == networks.NODES else "through Docker's own socket"
    for network in moving:
        for task in tx.tasks.find(by.referenced_network(network.id)):
            if task.spec.HasField("attachment") and not tasks.is_terminal(task):
                yield (
                    f"container {task.spec.attachment.container_id[:12]} would be cut off from"
                    f" network {network.spec.annotations.name}: remove it, and create it again"
                    f" after the move, {socket}"
                )


def _closed_hosts(tx: ReadTx, driver: str) -> Iterator[str]:
    for node in filter(nodes.is_ready, tx.nodes.find()):
        partner = tx.nodes.get(pairs.partner_id(node)) or node
        offered = networks.overlay_drivers(node) | networks.overlay_drivers(partner)
        if networks.overlay_drivers(node) and driver not in offered:
            yield (
                f"{node.description.hostname} would no longer serve the published ports: add the"
                " other kind of node to that host, and run `swarmctl node pair`"
            )
