"""Which networks a service, a task and a node are put on, or why they wait (pure).

There are three kinds. Some are the node's own, and need nothing of the cluster: `host`, `bridge`
and `none`, which stand in the store so that services can name them. Some have a driver such as
`macvlan`: each Docker Engine makes them for itself. All others span nodes: Docker Engines in the
swarm or swarmd's own nodes carry them (`workers.manager.ipam.drivers`), on subnets and addresses that
are given here. While nobody does they are not allocated. An engine that is sent a task on such a
network ends: so that task never leaves NEW.
"""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from swarmd import api
from swarmd.api import networks, tasks
from swarmd.errors import SwarmError
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.ipam import drivers, subnets
from workers.manager.ipam.address_pool import AddressPool

PREDEFINED_DRIVERS: Final[Mapping[str, str]] = {"bridge": "bridge", "host": "host", "none": "null"}
"""The networks that each node has by itself, with their drivers."""


class NetworkUnavailableError(SwarmError):
    """The task waits; it says why."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"{networks.UNAVAILABLE}: {reason}")


def build_predefined(network_id: str, name: str) -> api.Network:
    """The object by which services name that network of their node."""
    annotations = api.Annotations(name=name, labels={networks.PREDEFINED: "true"})
    driver = api.Driver(name=PREDEFINED_DRIVERS[name])
    return api.Network(
        id=network_id,
        spec=api.NetworkSpec(annotations=annotations, driver_config=driver),
        driver_state=driver,
        ipam=api.IPAMOptions(driver=api.Driver()),
    )


def find_unallocated(tx: ReadTx) -> Sequence[api.Network]:
    """Those that are to span nodes and have no subnet: ingress first, then by age."""
    found = [one for one in tx.networks.find() if _has_no_subnet(one)]
    return sorted(found, key=lambda one: (not networks.is_ingress(one), one.meta.version.index))


def endpoint_networks(tx: ReadTx, service: api.Service) -> Sequence[api.Network]:
    """Those of its endpoint: ingress for its ports, then those of its tasks.

    On each that engines carry it has a virtual address. On others it has none, but is named there.
    """
    spec = service.spec
    if spec.endpoint.mode != api.EndpointSpec.ResolutionMode.VIP:
        return ()
    ingress = drivers.choose_ingress(tx, service) if networks.has_ingress_port(spec) else None
    asked = (tx.networks.get(one.target) for one in spec.task.networks or spec.networks)
    return [*([ingress] if ingress else []), *(one for one in asked if one and _is_had(one))]


def has_addresses(tx: ReadTx, service: api.Service) -> bool:
    """Whether the service has its virtual addresses, and no others."""
    if not (networks.needs_address(service.spec) or service.endpoint.virtual_ips):
        return True
    has = {one.network_id: bool(one.addr) for one in service.endpoint.virtual_ips}
    wanted = endpoint_networks(tx, service)
    return has == {one.id: networks.gives_virtual_addresses(one) for one in wanted}


def allocate_attachments(
    tx: ReadTx, task: api.Task, service: api.Service | None, book: AddressPool
) -> list[api.NetworkAttachment]:
    """The ingress network first, then those of the spec, each with a free address.

    Raises NetworkUnavailableError, or NoAddressError; then nothing is taken.
    """
    wanted = [*_ingress(tx, service), *_asked(tx, task, service)]
    for one in wanted:
        if networks.spans_nodes(one.network):
            wish = one.addresses[0] if one.addresses else ""
            # Without an address for any node, no task could run.
            for_node = not tx.nodes.has(by.referenced_network(one.network.id))
            one.addresses[:] = [book.allocate(tx, one.network, wish, leave_one=for_node)]
    return wanted


def find_orphaned_attachments(tx: ReadTx) -> Sequence[api.Task]:
    """Attachments by hand of nodes that were removed."""
    found = tx.tasks.find(by.runtime("attachment"))
    return [one for one in found if tx.nodes.get(one.node_id) is None]


def uses_networks(node: api.Node) -> bool:
    """It is on networks, or may be."""
    return bool(node.attachments or networks.overlay_drivers(node))


def reconcile_node(tx: WriteTx, node_id: str, pool: AddressPool) -> None:
    """It is on the networks of its tasks, and on ingress where it carries that; on no others.

    Raises NoAddressError.
    """
    node = tx.nodes.get(node_id)
    if node is None:
        return
    wanted = {
        one.network.id: one.network
        for task in tx.tasks.find(by.node(node_id))
        if tasks.is_assigned(task)
        for one in task.networks
    }
    if networks.overlay_drivers(node):
        ingress = filter(networks.is_ingress, tx.networks.find())
        wanted |= {one.id: one for one in ingress if networks.can_attach(node, one)}
    kept = [one for one in node.attachments if one.network.id in wanted]
    if len(kept) < len(node.attachments):
        changed = tx.nodes.copy(node_id)
        del changed.attachments[:]
        changed.attachments.extend(kept)
        tx.nodes.update(changed)
    pool.attach(tx, node_id, wanted.values())


def is_stranded(task: api.Task) -> bool:
    """An earlier version let it go on to a network that was never allocated: it cannot start."""
    under_way = api.TaskState.NEW < task.status.state < api.TaskState.RUNNING
    return under_way and not all(networks.is_allocated(one.network) for one in task.networks)


def _is_had(network: api.Network) -> bool:
    own = networks.is_predefined(network) or networks.is_local(network)
    return own or networks.spans_nodes(network)


def _has_no_subnet(network: api.Network) -> bool:
    overlay = networks.driver(network) == networks.OVERLAY
    return overlay and not (network.ipam.configs or networks.is_predefined(network))


def _ingress(tx: ReadTx, service: api.Service | None) -> Iterator[api.NetworkAttachment]:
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
            raise _reason(
                tx,
                network,
                f"there is no routing mesh here to publish port {ports} on every node. With"
                " mode=host it is published on those that run the tasks",
            )
        yield api.NetworkAttachment(network=network)


def _asked(
    tx: ReadTx, task: api.Task, service: api.Service | None
) -> Iterator[api.NetworkAttachment]:
    older = service.spec.networks if service is not None else ()
    each = {asked.target: asked for asked in task.spec.networks or older}
    for asked in each.values():
        network = tx.networks.get(asked.target)
        if network is None:
            raise NetworkUnavailableError(f"there is no network {asked.target}")
        if not _is_had(network):
            raise _reason(tx, network)
        yield api.NetworkAttachment(
            network=network,
            addresses=asked.addresses if networks.spans_nodes(network) else (),
            aliases=asked.aliases,
            driver_attachment_opts=asked.driver_attachment_opts,
        )


def _reason(tx: ReadTx, network: api.Network, consequence: str = "") -> SwarmError:
    """Why it has no subnet; the `consequence` is told where that is because nobody carries it."""
    if uncarried := drivers.unavailable_reason(tx, network.spec):
        return NetworkUnavailableError(": ".join(filter(None, (consequence, uncarried))))
    tried = api.Network()
    tried.CopyFrom(network)
    name = network.spec.annotations.name
    try:
        subnets.allocate(tx, tried)
    except SwarmError as error:
        return NetworkUnavailableError(f"network {name} cannot be had: {error}")
    return SwarmError(f"network {name} is about to get its subnet")
