"""What nodes are told of an object; None where it has nothing to do with our networks (pure)."""

from collections.abc import Iterator
from typing import Any

from swarmd import api
from swarmd.api import addresses, endpoints, labels, listening, networks, tasks
from swarmd.api.protos.discovery_pb2 import FoundNetwork, FoundNode, FoundService, FoundTask
from swarmd.rpc.sockets import split_host_port
from swarmd.store import Created, Deleted, ReadTx, Updated
from swarmd.store.events import Change
from workers.manager.ipam import drivers

Record = FoundNetwork | FoundNode | FoundService | FoundTask


def from_network(one: api.Network) -> FoundNetwork | None:
    if not _is_ours(one):
        return None
    ingress = networks.is_ingress(one)
    return FoundNetwork(id=one.id, name=one.spec.annotations.name, ingress=ingress)


def from_node(one: api.Node) -> FoundNode | None:
    own = endpoints.addresses(one.attachments)
    if not own:
        return None
    key = networks.wireguard_key(one)
    return FoundNode(id=one.id, host=_host(one), addresses=own, wireguard_key=key)


def from_service(tx: ReadTx, one: api.Service) -> FoundService | None:
    on = list(_networks_of(tx, one))
    if not on:
        return None
    annotations = one.spec.annotations
    return FoundService(
        id=one.id,
        name=annotations.name,
        stack=annotations.labels.get(labels.STACK, ""),
        networks=on,
        ports=one.endpoint.ports,
        listen=listening.effective_label(one),
    )


def from_task(one: api.Task) -> FoundTask | None:
    """None also for one that takes no connections: it does not run yet, or is to end."""
    if not (one.networks and tasks.is_running(one) and tasks.is_wanted_job(one)):
        return None
    return None if tasks.is_unreachable(one) else endpoints.of_task(one)


def from_object(tx: ReadTx, one: Any) -> Record | None:
    """What is told of an object of any kind."""
    match one:
        case api.Task():
            return from_task(one)
        case api.Service():
            return from_service(tx, one)
        case api.Node():
            return from_node(one)
        case api.Network():
            return from_network(one)
        case _:
            return None


def task_changed(change: Change[api.Task]) -> bool:
    """Asked at each change of each task, and most are on no network."""
    if not change.object.networks:
        return False
    return _differs(change, from_task)


def node_changed(change: Change[api.Node]) -> bool:
    return _differs(change, from_node)


def _differs(change: Change[Any], told: Any) -> bool:
    match change:
        case Updated():
            return bool(told(change.object) != told(change.old))
        case Created() | Deleted():
            return told(change.object) is not None


def _is_ours(one: api.Network) -> bool:
    return one.driver_state.name == networks.NODES


def _networks_of(tx: ReadTx, service: api.Service) -> Iterator[FoundService.Network]:
    spec = service.spec
    if networks.has_ingress_port(spec):
        ingress = drivers.choose_ingress(tx, service)
        if ingress is not None and _is_ours(ingress):
            yield FoundService.Network(id=ingress.id)
    for asked in spec.task.networks or spec.networks:
        found = tx.networks.get(asked.target)
        if found is not None and _is_ours(found):
            yield FoundService.Network(id=found.id, aliases=asked.aliases)


def _host(one: api.Node) -> str:
    """A manager's own node calls it on the same host, so others find that one as they find it."""
    seen = addresses.parse(one.status.addr)
    if seen is None or seen.is_loopback:
        return split_host_port(one.manager_status.addr)[0] or one.status.addr
    return one.status.addr
