"""Network attachments of services, tasks and nodes.

There are three kinds of network:

- Predefined networks (`host`, `bridge` and `none`) exist on every node. They are stored only so
  that services can refer to them.
- Local networks, such as `macvlan`, are created by each Docker Engine independently.
- Overlay networks span nodes and use subnets and addresses that the manager allocates.

An overlay network is not allocated until some node supports it (see `ipam.drivers`). Docker Engine
exits if it receives a task on an unallocated network, so such a task must stay NEW.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from swarmd import api
from swarmd.api import networks, tasks
from swarmd.api.conditions import TaskCondition
from swarmd.errors import SwarmError
from swarmd.rules.networking import private_networks
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.ipam import drivers, subnets
from workers.manager.common.ipam.address_pool import AddressPool

PREDEFINED_DRIVERS: Final[Mapping[str, str]] = {"bridge": "bridge", "host": "host", "none": "null"}
"""The driver of each predefined network, by network name."""


class NetworkUnavailableError(SwarmError):
    """A task must wait because one of its networks is not available."""

    def __init__(self, reason: str) -> None:
        super().__init__(TaskCondition.NO_NETWORK_SUPPORT.text(reason))


def build_predefined(network_id: str, name: str) -> api.Network:
    """Build the store object for a predefined network."""
    annotations = api.Annotations(name=name, labels={networks.PREDEFINED: "true"})
    driver = api.Driver(name=PREDEFINED_DRIVERS[name])
    return api.Network(
        id=network_id,
        spec=api.NetworkSpec(annotations=annotations, driver_config=driver),
        driver_state=driver,
        ipam=api.IPAMOptions(driver=api.Driver()),
    )


def find_unallocated(tx: ReadTx) -> Sequence[api.Network]:
    """Return the overlay networks that have no subnet: ingress first, then oldest first."""
    pending = [network for network in tx.networks.find() if _has_no_subnet(network)]
    return sorted(
        pending, key=lambda network: (not networks.is_ingress(network), network.meta.version.index)
    )


def endpoint_networks(tx: ReadTx, service: api.Service) -> Sequence[api.Network]:
    """Return the networks of a service's endpoint: ingress if needed, then its task networks.

    The service gets a virtual IP on each overlay network. Other networks are listed in the
    endpoint without an address.
    """
    spec = service.spec
    if spec.endpoint.mode != api.EndpointSpec.ResolutionMode.VIP:
        return ()
    ingress = drivers.choose_ingress(tx, service) if networks.has_ingress_port(spec) else None
    requested = (tx.networks.get(config.target) for config in spec.task.networks or spec.networks)
    return [
        *([ingress] if ingress else []),
        *(network for network in requested if network and _is_usable(network)),
    ]


def has_addresses(tx: ReadTx, service: api.Service) -> bool:
    """Return whether the service has exactly the virtual IPs that it needs."""
    if not (networks.needs_address(service.spec) or service.endpoint.virtual_ips):
        return True
    current = {vip.network_id: bool(vip.addr) for vip in service.endpoint.virtual_ips}
    required = endpoint_networks(tx, service)
    return current == {
        network.id: networks.gives_virtual_addresses(network) for network in required
    }


def allocate_attachments(
    tx: ReadTx, task: api.Task, service: api.Service | None, pool: AddressPool
) -> list[api.NetworkAttachment]:
    """Return a task's attachments, ingress first, with an address on each overlay network.

    Raises NetworkUnavailableError or NoAddressError, in which case no address is used up.
    """
    ingress = list(_ingress_attachments(tx, service)) or _private_ingress(tx, task, service)
    attachments = [*ingress, *_requested_attachments(tx, task, service)]
    for attachment in attachments:
        if networks.spans_nodes(attachment.network):
            requested = attachment.addresses[0] if attachment.addresses else ""
            # Reserve an address for the first node, or no task could ever run.
            for_node = not tx.nodes.has(by.referenced_network(attachment.network.id))
            attachment.addresses[:] = [
                pool.allocate(tx, attachment.network, requested, leave_one=for_node)
            ]
    return attachments


def find_orphaned_attachments(tx: ReadTx) -> Sequence[api.Task]:
    """Return the attachment tasks of standalone containers whose node was removed."""
    attachments = tx.tasks.find(by.runtime("attachment"))
    return [task for task in attachments if tx.nodes.get(task.node_id) is None]


def uses_networks(node: api.Node) -> bool:
    """Return whether the node has network attachments or supports overlay networks."""
    return bool(node.attachments or networks.overlay_drivers(node))


def reconcile_node(tx: WriteTx, node_id: str, pool: AddressPool) -> None:
    """Attach a node to its tasks' networks and to ingress, and detach it from all others.

    Ingress is attached only if the node supports its driver. Raises NoAddressError.
    """
    node = tx.nodes.get(node_id)
    if node is None:
        return
    required = {
        attachment.network.id: attachment.network
        for task in tx.tasks.find(by.node(node_id))
        if tasks.is_assigned(task)
        for attachment in task.networks
    }
    if networks.overlay_drivers(node):
        ingress = filter(networks.is_ingress, tx.networks.find())
        required |= {
            network.id: network for network in ingress if networks.can_attach(node, network)
        }
    kept = [attachment for attachment in node.attachments if attachment.network.id in required]
    if len(kept) < len(node.attachments):
        changed = tx.nodes.copy(node_id)
        del changed.attachments[:]
        changed.attachments.extend(kept)
        tx.nodes.update(changed)
    pool.attach(tx, node_id, required.values())


def _is_usable(network: api.Network) -> bool:
    is_node_local = networks.is_predefined(network) or networks.is_local(network)
    return is_node_local or networks.spans_nodes(network)


def _has_no_subnet(network: api.Network) -> bool:
    overlay = networks.driver(network) == networks.OVERLAY
    return overlay and not (network.ipam.configs or networks.is_predefined(network))


def _ingress_attachments(
    tx: ReadTx, service: api.Service | None
) -> Iterator[api.NetworkAttachment]:
    if service is None:
        return
    for address in service.endpoint.virtual_ips:
        network = tx.networks.get(address.network_id)
        if network is None or not networks.is_ingress(network):
            continue
        if not networks.spans_nodes(network):
            ports = ", ".join(
                str(port.published_port or port.target_port)
                for port in service.endpoint.ports
                if port.publish_mode == api.PortConfig.PublishMode.INGRESS
            )
            raise _unavailable_error(
                tx,
                network,
                f"no routing mesh is available to publish port {ports} on every node (use"
                " mode=host to publish it on the nodes that run the tasks)",
            )
        yield api.NetworkAttachment(network=network)


def _private_ingress(
    tx: ReadTx, task: api.Task, service: api.Service | None
) -> list[api.NetworkAttachment]:
    current = service.spec if service is not None else api.ServiceSpec()
    spec = api.ServiceSpec(
        annotations=task.service_annotations,
        task=task.spec,
        endpoint=current.endpoint,
        networks=current.networks,
    )
    if not private_networks.uses_ingress(spec):
        return []
    network = drivers.choose_ingress(tx, api.Service(spec=spec))
    if network is None:
        raise NetworkUnavailableError(
            "this private network needs an ingress network: run"
            " `swarmctl network create --ingress ingress`"
        )
    if not networks.spans_nodes(network):
        raise _unavailable_error(tx, network)
    return [api.NetworkAttachment(network=network)]


def _requested_attachments(
    tx: ReadTx, task: api.Task, service: api.Service | None
) -> Iterator[api.NetworkAttachment]:
    legacy = service.spec.networks if service is not None else ()
    by_target = {config.target: config for config in task.spec.networks or legacy}
    for config in by_target.values():
        network = tx.networks.get(config.target)
        if network is None:
            raise NetworkUnavailableError(f"network {config.target} not found")
        if not _is_usable(network):
            raise _unavailable_error(tx, network)
        yield api.NetworkAttachment(
            network=network,
            addresses=config.addresses if networks.spans_nodes(network) else (),
            aliases=config.aliases,
            driver_attachment_opts=config.driver_attachment_opts,
        )


def _unavailable_error(tx: ReadTx, network: api.Network, consequence: str = "") -> SwarmError:
    """Explain why a network has no subnet, adding `consequence` if no node supports it."""
    if reason := drivers.unavailable_reason(tx, network.spec):
        return NetworkUnavailableError(": ".join(filter(None, (consequence, reason))))
    trial = api.Network()
    trial.CopyFrom(network)
    name = network.spec.annotations.name
    try:
        subnets.allocate(tx, trial)
    except SwarmError as error:
        return NetworkUnavailableError(f"failed to allocate network {name}: {error}")
    return SwarmError(f"network {name} is waiting for a subnet")
