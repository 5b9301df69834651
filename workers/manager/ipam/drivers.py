"""Who carries a network between nodes: Docker Engines in the swarm, or swarmd's own nodes (pure).

It is chosen as the network gets its subnet, and kept for its life. Where both kinds are there, a
network is the engines' unless its owner says otherwise, as it was before our nodes carried any. An
older manager would take ours for one that engines make by themselves: so there are none until every
manager knows them. It is the same with encrypted ones, which a manager may lead to nodes that would
carry them in the clear.

Published ports need an ingress network of whoever carries their tasks: a cluster of both kinds has
two.
"""

from collections.abc import Iterator
from collections.abc import Set as AbstractSet
from typing import Final

from swarmd import api
from swarmd.api import images, kinds, networks
from swarmd.errors import InvalidArgumentError
from swarmd.store import ReadTx, by

CHOICES: Final = {"nodes": networks.NODES, "engines": networks.OVERLAY}
"""Of the option `swarmd.carrier`."""
_WHO: Final = {networks.NODES: "swarmd's own nodes", networks.OVERLAY: "Docker Engines"}
_KIND: Final = "network.carrier"
_ENCRYPTED: Final = "network.encrypted"


def unsupported_features(node: api.Node) -> frozenset[str]:
    """The kinds of networks of our nodes that it does not know, as a manager."""
    if node.role != api.NodeRole.MANAGER:
        return frozenset()
    return frozenset(kind for kind in (_KIND, _ENCRYPTED) if not kinds.reads(node, kind))


def available_drivers(tx: ReadTx) -> frozenset[str]:
    """The drivers that nodes of the cluster have for networks between nodes."""
    found: set[str] = set()
    for node in tx.nodes.find():
        found |= networks.overlay_drivers(node)
        if found == networks.OVERLAY_DRIVERS:
            break
    if networks.NODES in found and kinds.unaware(_KIND, _managers(tx)):
        found.remove(networks.NODES)
    return frozenset(found)


def choose(spec: api.NetworkSpec, there: AbstractSet[str]) -> str:
    """The driver for a new network; raises InvalidArgumentError for a carrier that is none."""
    wish = spec.driver_config.options.get(networks.CARRIER, "")
    if wish and wish not in CHOICES:
        raise InvalidArgumentError(f"{networks.CARRIER}={wish}: it is nodes or engines")
    if wish:
        return CHOICES[wish]
    return networks.NODES if there == {networks.NODES} else networks.OVERLAY


def unavailable_reason(tx: ReadTx, spec: api.NetworkSpec) -> str:
    """Why nobody carries it; empty where somebody would."""
    there = available_drivers(tx)
    try:
        wanted = choose(spec, there)
    except InvalidArgumentError as error:  # an older manager let it pass
        return str(error)
    name = spec.annotations.name
    if wanted in there:
        if wanted == networks.NODES and networks.is_encrypted(spec):
            return _unknown_to(tx, _ENCRYPTED, f"network {name}", "encrypted networks of nodes")
        return ""
    if there:
        return f"network {name} is to be carried by {_WHO[wanted]}, and none of them can"
    if any(networks.NODES in networks.overlay_drivers(one) for one in tx.nodes.find()):
        return _unknown_to(tx, _KIND, f"network {name}", "networks of nodes")
    return (
        f"no node can carry network {name}: `swarmd status` on a node says why. Services can be on"
        " their nodes' own networks host, bridge and none"
    )


def _unknown_to(tx: ReadTx, kind: str, what: str, called: str) -> str:
    """Which managers it waits for; empty where all know its kind."""
    old = kinds.unaware(kind, _managers(tx))
    hosts = ", ".join(sorted(one.description.hostname or one.id for one in old))
    return f"{what} waits until every manager knows {called}: upgrade {hosts}" if old else ""


def missing_ingress(tx: ReadTx) -> Iterator[api.Network]:
    """The ingress networks to make, for carriers that came after the first.

    None where there is none at all: it was removed, and nobody can publish ports.
    """
    found = [one for one in tx.networks.find() if networks.is_ingress(one)]
    if not found or not all(map(networks.spans_nodes, found)):
        return
    there = {networks.driver(one) for one in found}
    taken = {one.spec.annotations.name for one in tx.networks.find()}
    for word, driver in CHOICES.items():
        name = f"ingress-{word}"
        if driver in available_drivers(tx) - there and name not in taken:
            options = api.Driver(options={networks.CARRIER: word})
            spec = api.NetworkSpec(
                annotations=api.Annotations(name=name), ingress=True, driver_config=options
            )
            yield api.Network(spec=spec, driver_state=api.Driver(name=networks.OVERLAY))


def choose_ingress(tx: ReadTx, service: api.Service) -> api.Network | None:
    """The ingress network for its ports: that which it has, unless its tasks cannot be there."""
    found = [one for one in tx.networks.find() if networks.is_ingress(one)]
    if len(found) <= 1:
        return found[0] if found else None
    has = {one.network_id for one in service.endpoint.virtual_ips}
    needed = _needed(tx, service.spec)

    def rank(one: api.Network) -> tuple[bool, bool, bool]:
        driver = networks.driver(one)
        return bool(needed) and driver not in needed, one.id not in has, driver != networks.OVERLAY

    return min(found, key=rank)


def _needed(tx: ReadTx, spec: api.ServiceSpec) -> set[str]:
    """The drivers that its tasks need anyway; none where they can be on any node."""
    if images.is_host(spec.task.container.image):
        return {networks.NODES}
    asked = (tx.networks.get(one.target) for one in spec.task.networks or spec.networks)
    return {networks.driver(one) for one in asked if one is not None and networks.spans_nodes(one)}


def _managers(tx: ReadTx) -> list[api.Node]:
    return list(tx.nodes.find(by.role(api.NodeRole.MANAGER)))
