"""Conversion of store objects to discovery records.

Objects that are unrelated to swarmd's overlay networks have no record and convert to None.
"""

from collections.abc import Iterator
from typing import Any

from swarmd import api
from swarmd.api import networks, nodes, tasks
from swarmd.api.conditions import NodeCondition
from swarmd.api.protos.discovery_pb2 import FoundNetwork, FoundNode, FoundService, FoundTask
from swarmd.rpc.sockets import split_host_port
from swarmd.rules import labels
from swarmd.rules.networking import (
    addresses,
    endpoints,
    listening,
    network_addresses,
    private_networks,
)
from swarmd.rules.settings import options
from swarmd.store import Created, Deleted, ReadTx, Updated
from swarmd.store.events import Change
from workers.manager.common.ipam import drivers

Record = FoundNetwork | FoundNode | FoundService | FoundTask


def from_network(network: api.Network) -> FoundNetwork | None:
    if not _uses_swarmd_driver(network):
        return None
    return FoundNetwork(
        id=network.id,
        name=network.spec.annotations.name,
        ingress=networks.is_ingress(network),
        internal=network.spec.internal,
    )


def from_node(node: api.Node) -> FoundNode | None:
    overlay_addresses = endpoints.addresses(node.attachments)
    if not overlay_addresses:
        return None
    key = networks.wireguard_key(node)
    return FoundNode(
        id=node.id,
        host=networks.data_path_address(node) or _node_host(node),
        source_addresses=networks.source_addresses(node),
        addresses=overlay_addresses,
        wireguard_key=key,
        is_up=_is_up(node),
        hostname=node.description.hostname,
    )


def _is_up(node: api.Node) -> bool:
    """Count the unknown state after an election, which would otherwise change every record."""
    is_away = nodes.announced_shutdown(node) or NodeCondition.RESTARTING.holds(node.status)
    return not (is_away or nodes.is_down(node) or nodes.is_rebooting(node))


def from_service(tx: ReadTx, service: api.Service) -> FoundService | None:
    attached = list(_service_networks(tx, service))
    if not attached:
        return None
    annotations = service.spec.annotations
    return FoundService(
        id=service.id,
        name=annotations.name,
        stack=annotations.labels.get(labels.STACK, ""),
        networks=attached,
        ports=service.endpoint.ports,
        listen=listening.effective_label(service),
        prefer_local=options.of_service(service.spec).prefer_local,
        affinity=options.of_service(service.spec).domain_affinity,
    )


def from_task(task: api.Task, node: api.Node | None = None) -> FoundTask | None:
    """Return the task's record, or None unless it is starting or accepts connections."""
    if not (task.networks and tasks.is_assigned(task) and tasks.is_wanted_job(task)):
        return None
    if task.desired_state < api.TaskState.RUNNING and not tasks.is_running(task):
        return None  # waiting for a restart delay, or for the task that it replaces
    return None if tasks.is_unreachable(task) else endpoints.of_task(task, node)


def from_object(tx: ReadTx, obj: Any) -> Record | None:
    """Return the record for an object of any kind."""
    match obj:
        case api.Task():
            return from_task(obj, tx.nodes.get(obj.node_id))
        case api.Service():
            return from_service(tx, obj)
        case api.Node():
            return from_node(obj)
        case api.Network():
            return from_network(obj)
        case _:
            return None


def task_changed(change: Change[api.Task]) -> bool:
    """Return whether the task's record changed, with a fast path for tasks without networks."""
    if not change.object.networks:
        return False
    return _record_changed(change, from_task)


def node_changed(change: Change[api.Node]) -> bool:
    return _record_changed(change, from_node)


def _record_changed(change: Change[Any], convert: Any) -> bool:
    match change:
        case Updated():
            return bool(convert(change.object) != convert(change.old))
        case Created() | Deleted():
            return convert(change.object) is not None


def _uses_swarmd_driver(network: api.Network) -> bool:
    return network.driver_state.name == networks.NODES


def _service_networks(tx: ReadTx, service: api.Service) -> Iterator[FoundService.Network]:
    spec = service.spec
    vips = {
        vip.network_id: network_addresses.virtual_ip(vip).partition("/")[0]
        for vip in service.endpoint.virtual_ips
    }
    if networks.has_ingress_port(spec) or private_networks.uses_ingress(spec):
        ingress = drivers.choose_ingress(tx, service)
        if ingress is not None and _uses_swarmd_driver(ingress):
            yield FoundService.Network(id=ingress.id, virtual_ip=vips.get(ingress.id, ""))
    for attachment in spec.task.networks or spec.networks:
        network = tx.networks.get(attachment.target)
        if network is not None and _uses_swarmd_driver(network):
            yield FoundService.Network(
                id=network.id, aliases=attachment.aliases, virtual_ip=vips.get(network.id, "")
            )


def _node_host(node: api.Node) -> str:
    """Return the node's address. A manager that registers over loopback uses its advertised one."""
    observed = addresses.parse(node.status.addr)
    if observed is None or observed.is_loopback:
        return split_host_port(node.manager_status.addr)[0] or node.status.addr
    return node.status.addr
