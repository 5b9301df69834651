"""Network handlers.

A network gets its subnet at creation if a node supports its driver (see
`workers.manager.common.ipam.drivers`). Otherwise it is only stored, and its services wait for it.
Networks with other drivers, such as macvlan, are managed by each Docker Engine. The ingress network
is used for published ports.
"""

import ipaddress
import re
from collections.abc import Collection, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api.networks import (
    NODES,
    OVERLAY,
    PREDEFINED,
    driver,
    drivers,
    has_docker_overlay,
    is_ingress,
    is_predefined,
    spans_nodes,
)
from swarmd.common import ids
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
from swarmd.rules.networking import addresses
from swarmd.store import WriteTx, by
from workers.manager.common.ipam import drivers as overlay_drivers
from workers.manager.common.ipam import subnets
from workers.manager.control import filters, names
from workers.manager.control.handlers import Context, Handlers, invalid_argument
from workers.manager.control.port_checks import needs_ingress

_QUARANTINE_SECONDS: Final = 60.0
_IPAM_DRIVER: Final = "default"
_NULL_DRIVER: Final = "null"
_CIDR: Final = re.compile(r"([^/%]+)/([0-9]{1,3})", re.ASCII)

_Subnet = ipaddress.IPv4Network | ipaddress.IPv6Network


class Networks(Handlers):
    """The network handlers.

    The subnet of a removed network is quarantined briefly, because Docker Engines release it with a
    delay.
    """

    def __init__(self, *args: Any, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self._quarantined: list[tuple[float, api.Network]] = []
        """Pairs of expiry time and removed network. They are lost when the leader changes."""

    async def CreateNetwork(
        self, request: api.CreateNetworkRequest, context: Context
    ) -> api.CreateNetworkResponse:
        if not request.HasField("spec"):
            raise invalid_argument()
        tx = self._store.view()
        available = set[str]().union(
            *(drivers(node) for node in tx.nodes.find() if has_docker_overlay(node)),
            {OVERLAY} if overlay_drivers.available_drivers(tx) else (),
        )
        _check_spec(request.spec, available)
        is_engine_driver = request.spec.driver_config.name not in ("", OVERLAY)
        is_supported = bool(available) and (
            is_engine_driver or not overlay_drivers.unavailable_reason(tx, request.spec)
        )
        network = api.Network(id=ids.new_id(self._rng), spec=request.spec)
        network.driver_state.name = driver(network)
        now = self._clock.now()
        self._quarantined = [
            (until, removed) for until, removed in self._quarantined if until > now
        ]

        def create(tx: WriteTx) -> api.Network:
            if network.spec.ingress and (existing := _find_conflicting_ingress(tx, network.spec)):
                raise AlreadyExistsError(f"ingress network ({existing[0]}) is already present")
            if is_supported:
                subnets.allocate(tx, network, [removed for _, removed in self._quarantined])
            if network.spec.ipv6_enabled and driver(network) == NODES:
                raise InvalidArgumentError(
                    f"network {network.spec.annotations.name}: tasks on swarmd overlay networks"
                    " have only IPv4 addresses: remove --ipv6 or enable_ipv6"
                )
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
        criteria = request.filters
        query = filters.query_first(
            (by.name, criteria.names),
            (by.name_prefix, criteria.name_prefixes),
            (by.id_prefix, criteria.id_prefixes),
        )
        networks = self._store.view().networks.find(query)
        return api.ListNetworksResponse(
            networks=[network for network in networks if _matches(network, criteria)]
        )

    async def RemoveNetwork(
        self, request: api.RemoveNetworkRequest, context: Context
    ) -> api.RemoveNetworkResponse:
        if not request.network_id:
            raise invalid_argument()
        removed = await self._store.update(lambda tx: _remove(tx, request.network_id))
        self._quarantined.append((self._clock.now() + _QUARANTINE_SECONDS, removed))
        return api.RemoveNetworkResponse()


def _create(tx: WriteTx, network: api.Network) -> api.Network:
    try:
        return tx.networks.create(network)
    except NameConflictError as error:
        # SwarmKit returns UNKNOWN here.
        raise SwarmError("name conflicts with an existing object") from error


def _find_conflicting_ingress(tx: WriteTx, spec: api.NetworkSpec) -> list[str]:
    """Return the IDs of conflicting ingress networks. Each overlay driver can have one."""
    networks = [network for network in tx.networks.find() if is_ingress(network)]
    chosen_driver = overlay_drivers.choose(spec, overlay_drivers.available_drivers(tx))
    return [
        network.id
        for network in networks
        if not spans_nodes(network) or driver(network) == chosen_driver
    ]


def _remove(tx: WriteTx, network_id: str) -> api.Network:
    network = tx.networks.copy(network_id)
    if is_predefined(network):
        name = network.spec.annotations.name
        raise FailedPreconditionError(
            f"network {network_id} ({name}) is a swarm predefined network and cannot be removed"
        )
    if is_ingress(network):
        _check_ingress_unused(tx, network)
    else:
        _check_unused(tx, network_id)
    tx.networks.delete(network_id)
    return network


def _check_ingress_unused(tx: WriteTx, network: api.Network) -> None:
    for service in tx.services.find():
        if needs_ingress(service.spec) and overlay_drivers.choose_ingress(tx, service) == network:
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


def _check_spec(spec: api.NetworkSpec, available: Collection[str]) -> None:
    """Validate a network spec against the drivers that are available in the cluster."""
    if spec.attachable and spec.ingress:
        raise InvalidArgumentError("ingress network cannot be attachable")
    names.check_dns_name(spec.annotations)
    if PREDEFINED in spec.annotations.labels:
        raise PermissionDeniedError(
            f"label {PREDEFINED} is for internally created predefined networks and cannot be "
            "applied by users"
        )
    if available:
        _check_drivers(spec, available)
    else:
        _check_no_drivers(spec)
    for config in spec.ipam.configs:
        _check_ipam(config)


def _check_drivers(spec: api.NetworkSpec, available: Collection[str]) -> None:
    driver, known = spec.driver_config.name, sorted({*available} - {_NULL_DRIVER})
    if spec.HasField("driver_config") and driver != OVERLAY:
        if spec.ingress:
            raise UnimplementedError("the ingress network must use the overlay driver")
        if not driver:
            raise InvalidArgumentError(
                f"network driver name is required; available: {_join_names(known)}"
            )
        if driver not in known:
            raise InvalidArgumentError(
                f"no Docker Engine has the network driver {driver}; available: {_join_names(known)}"
            )
    if spec.ipam.HasField("driver") and spec.ipam.driver.name != _IPAM_DRIVER:
        raise InvalidArgumentError(
            f"unknown IPAM driver {spec.ipam.driver.name or '(empty name)'}: only {_IPAM_DRIVER}"
            " is supported"
        )


def _join_names(names: Sequence[str]) -> str:
    return f"{', '.join(names[:-1])} and {names[-1]}" if names[1:] else "".join(names)


def _check_no_drivers(spec: api.NetworkSpec) -> None:
    if spec.HasField("driver_config"):
        if spec.driver_config.name and not spec.ingress:
            raise InvalidArgumentError(
                f"no node has the network driver {spec.driver_config.name}: services can use the"
                " node-local networks host, bridge and none"
            )
        raise InvalidArgumentError("ingress network drivers are unavailable")
    if spec.ipam.HasField("driver"):
        raise InvalidArgumentError("IPAM drivers are unavailable")


def _check_ipam(config: api.IPAMConfig) -> None:
    subnet = _parse_cidr(config.subnet)
    if subnet is None:
        raise InvalidArgumentError(f"ipam configuration: invalid subnet {config.subnet}")
    if config.range:
        ip_range = _parse_cidr(config.range)
        _check_inside("range", config.range, ip_range and ip_range[0], config)
    if config.gateway:
        _check_inside("gateway", config.gateway, addresses.parse(config.gateway), config)


def _check_inside(
    field: str, text: str, address: addresses.Address | None, config: api.IPAMConfig
) -> None:
    if address is None:
        raise InvalidArgumentError(f"ipam configuration: invalid {field} {text}")
    subnet = _parse_cidr(config.subnet)
    if subnet is not None and address not in subnet[1]:
        raise InvalidArgumentError(
            f"ipam configuration: subnet {config.subnet} does not contain {field} {text}"
        )


def _parse_cidr(text: str) -> tuple[addresses.Address, _Subnet] | None:
    """Parse CIDR notation into an address and its network. Dotted netmasks are invalid."""
    match = _CIDR.fullmatch(text)
    if match is None:
        return None
    try:
        interface = ipaddress.ip_interface(f"{match[1]}/{int(match[2])}")
    except ValueError:
        return None
    return interface.ip, interface.network


def _matches(network: api.Network, criteria: api.ListNetworksRequest.Filters) -> bool:
    annotations = network.spec.annotations
    return (
        filters.is_one_of(annotations.name, criteria.names)
        and filters.has_prefix(annotations.name, criteria.name_prefixes)
        and filters.has_prefix(network.id, criteria.id_prefixes)
        and filters.has_labels(annotations.labels, criteria.labels)
    )
