"""Network calls.

A network gets its subnet as it is made, where somebody carries it (`workers.manager.ipam.drivers`).
Networks of other drivers, such as macvlan, are the matter of each Docker Engine in the swarm.
Elsewhere a network is kept, and that is all: a service attached to one waits for it. The ingress
network stands for published ports.
"""

import ipaddress
import re
from collections.abc import Collection, Sequence
from typing import Any, Final

from swarmd import api, ids
from swarmd.api import addresses
from swarmd.api.networks import (
    OVERLAY,
    PREDEFINED,
    driver,
    drivers,
    has_docker_overlay,
    is_ingress,
    is_predefined,
    spans_nodes,
)
from swarmd.errors import (
    AlreadyExistsError,
    FailedPreconditionError,
    InvalidArgumentError,
    NameConflictError,
    NotFoundError,
    PermissionDeniedError,
    SwarmError,
    UnimplementedError,
)
from swarmd.store import WriteTx, by
from workers.manager.control import filters, names
from workers.manager.control.handlers import Context, Handlers, invalid_argument
from workers.manager.control.port_checks import needs_ingress
from workers.manager.ipam import drivers as carriers
from workers.manager.ipam import subnets

_REST_SECONDS: Final = 60.0
_IPAM_DRIVER: Final = "default"
_NOTHING: Final = "null"
_CIDR: Final = re.compile(r"([^/%]+)/([0-9]{1,3})", re.ASCII)

_Subnet = ipaddress.IPv4Network | ipaddress.IPv6Network


class Networks(Handlers):
    """What a removed network had rests for a while: engines let go of it a little later."""

    def __init__(self, *given: Any, **more: Any) -> None:
        super().__init__(*given, **more)
        self._resting: list[tuple[float, api.Network]] = []
        """Until when each does; a new leader starts without them."""

    async def CreateNetwork(
        self, request: api.CreateNetworkRequest, context: Context
    ) -> api.CreateNetworkResponse:
        if not request.HasField("spec"):
            raise invalid_argument()
        tx = self._store.view()
        there = set[str]().union(
            *(drivers(node) for node in tx.nodes.find() if has_docker_overlay(node)),
            {OVERLAY} if carriers.available_drivers(tx) else (),
        )
        _check_spec(request.spec, there)
        is_own = request.spec.driver_config.name not in ("", OVERLAY)
        carried = bool(there) and (is_own or not carriers.unavailable_reason(tx, request.spec))
        network = api.Network(id=ids.new_id(self._random), spec=request.spec)
        network.driver_state.name = driver(network)
        now = self._clock.now()
        self._resting = [(until, one) for until, one in self._resting if until > now]

        def create(tx: WriteTx) -> api.Network:
            if network.spec.ingress and (present := _same_ingress(tx, network.spec)):
                raise AlreadyExistsError(f"ingress network ({present[0]}) is already present")
            if carried:
                subnets.allocate(tx, network, [one for _, one in self._resting])
            return _create(tx, network)

        return api.CreateNetworkResponse(network=await self._store.update(create))

    async def GetNetwork(
        self, request: api.GetNetworkRequest, context: Context
    ) -> api.GetNetworkResponse:
        if not request.network_id:
            raise invalid_argument()
        network = self._store.view().networks.get(request.network_id)
        if network is None:
            raise NotFoundError("network", request.network_id)
        return api.GetNetworkResponse(network=network)

    async def ListNetworks(
        self, request: api.ListNetworksRequest, context: Context
    ) -> api.ListNetworksResponse:
        wanted = request.filters
        query = filters.query_first(
            (by.name, wanted.names),
            (by.name_prefix, wanted.name_prefixes),
            (by.id_prefix, wanted.id_prefixes),
        )
        found = self._store.view().networks.find(query)
        return api.ListNetworksResponse(networks=[one for one in found if _selected(one, wanted)])

    async def RemoveNetwork(
        self, request: api.RemoveNetworkRequest, context: Context
    ) -> api.RemoveNetworkResponse:
        if not request.network_id:
            raise invalid_argument()
        removed = await self._store.update(lambda tx: _remove(tx, request.network_id))
        self._resting.append((self._clock.now() + _REST_SECONDS, removed))
        return api.RemoveNetworkResponse()


def _create(tx: WriteTx, network: api.Network) -> api.Network:
    try:
        return tx.networks.create(network)
    except NameConflictError as error:
        # Clients know this one by UNKNOWN.
        raise SwarmError("name conflicts with an existing object") from error


def _same_ingress(tx: WriteTx, spec: api.NetworkSpec) -> list[str]:
    """Those in whose place it would stand: each carrier has one."""
    found = [one for one in tx.networks.find() if is_ingress(one)]
    wanted = carriers.choose(spec, carriers.available_drivers(tx))
    return [one.id for one in found if not spans_nodes(one) or driver(one) == wanted]


def _remove(tx: WriteTx, network_id: str) -> api.Network:
    network = tx.networks.copy(network_id)
    if is_predefined(network):
        name = network.spec.annotations.name
        raise FailedPreconditionError(
            f"network {network_id} ({name}) is a swarm predefined network and cannot be removed"
        )
    if is_ingress(network):
        _check_ingress_unused(tx)
    else:
        _check_unused(tx, network_id)
    tx.networks.delete(network_id)
    return network


def _check_ingress_unused(tx: WriteTx) -> None:
    for service in tx.services.find():
        if needs_ingress(service.spec):
            raise FailedPreconditionError(
                f"ingress network cannot be removed because service {service.id} depends on it"
            )


def _check_unused(tx: WriteTx, network_id: str) -> None:
    query = by.referenced_network(network_id)
    for service in tx.services.find(query):
        raise FailedPreconditionError(f"network {network_id} is in use by service {service.id}")
    for task in tx.tasks.find(query):
        if max(task.desired_state, task.status.state) <= api.TaskState.RUNNING:
            raise FailedPreconditionError(f"network {network_id} is in use by task {task.id}")


def _check_spec(spec: api.NetworkSpec, there: Collection[str]) -> None:
    """`there` are the drivers of Docker Engines in the swarm."""
    if spec.attachable and spec.ingress:
        raise InvalidArgumentError("ingress network cannot be attachable")
    names.check_dns_name(spec.annotations)
    if PREDEFINED in spec.annotations.labels:
        raise PermissionDeniedError(
            f"label {PREDEFINED} is for internally created predefined networks and cannot be "
            "applied by users"
        )
    if there:
        _check_drivers(spec, there)
    else:
        _check_no_drivers(spec)
    for config in spec.ipam.configs:
        _check_ipam(config)


def _check_drivers(spec: api.NetworkSpec, there: Collection[str]) -> None:
    driver, known = spec.driver_config.name, sorted({*there} - {_NOTHING})
    if spec.HasField("driver_config") and driver != OVERLAY:
        if spec.ingress:
            raise UnimplementedError("the ingress network has the driver overlay, and no other")
        if not driver:
            raise InvalidArgumentError(f"a network driver needs a name: {_listed(known)}")
        if driver not in known:
            raise InvalidArgumentError(
                f"no Docker Engine here has the network driver {driver}, but {_listed(known)}"
            )
    if spec.ipam.HasField("driver") and spec.ipam.driver.name != _IPAM_DRIVER:
        raise InvalidArgumentError(
            f"there is no IPAM driver {spec.ipam.driver.name or 'without a name'}, only"
            f" {_IPAM_DRIVER}"
        )


def _listed(names: Sequence[str]) -> str:
    return f"{', '.join(names[:-1])} and {names[-1]}" if names[1:] else "".join(names)


def _check_no_drivers(spec: api.NetworkSpec) -> None:
    if spec.HasField("driver_config"):
        if spec.driver_config.name and not spec.ingress:
            raise InvalidArgumentError(
                f"no node here has the network driver {spec.driver_config.name}: services can be on"
                " their nodes' own networks host, bridge and none"
            )
        raise InvalidArgumentError("ingress network drivers are unavailable")
    if spec.ipam.HasField("driver"):
        raise InvalidArgumentError("IPAM drivers are unavailable")


def _check_ipam(config: api.IPAMConfig) -> None:
    subnet = _cidr(config.subnet)
    if subnet is None:
        raise InvalidArgumentError(f"ipam configuration: invalid subnet {config.subnet}")
    if config.range:
        first = _cidr(config.range)
        _check_inside("range", config.range, first and first[0], config)
    if config.gateway:
        _check_inside("gateway", config.gateway, addresses.parse(config.gateway), config)


def _check_inside(
    what: str, text: str, address: addresses.Address | None, config: api.IPAMConfig
) -> None:
    if address is None:
        raise InvalidArgumentError(f"ipam configuration: invalid {what} {text}")
    subnet = _cidr(config.subnet)
    if subnet is not None and address not in subnet[1]:
        raise InvalidArgumentError(
            f"ipam configuration: subnet {config.subnet} does not contain {what} {text}"
        )


def _cidr(text: str) -> tuple[addresses.Address, _Subnet] | None:
    """The address and the network that it names; a written-out netmask is not CIDR."""
    found = _CIDR.fullmatch(text)
    if found is None:
        return None
    try:
        interface = ipaddress.ip_interface(f"{found[1]}/{int(found[2])}")
    except ValueError:
        return None
    return interface.ip, interface.network


def _selected(network: api.Network, wanted: api.ListNetworksRequest.Filters) -> bool:
    annotations = network.spec.annotations
    return (
        filters.is_one_of(annotations.name, wanted.names)
        and filters.has_prefix(annotations.name, wanted.name_prefixes)
        and filters.has_prefix(network.id, wanted.id_prefixes)
        and filters.has_labels(annotations.labels, wanted.labels)
    )
