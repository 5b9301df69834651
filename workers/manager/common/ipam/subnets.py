"""Allocation of subnets, gateways and VXLAN IDs for overlay networks.

Existing allocations are read from the store in the same transaction. If no subnet is requested, the
lowest free block of the cluster's address pools is used. Blocks that overlap a node's addresses or
routes are skipped, because the network would make those destinations unreachable from the node.
Without a configured pool, so are the private blocks that the nodes are in: a cloud server reaches
the neighbouring subnets through its default route.
"""

import ipaddress
from collections.abc import Collection, Iterable, Iterator, Sequence
from ipaddress import IPv4Network
from typing import Final

from swarmd import api
from swarmd.api import networks, services
from swarmd.config import DEFAULT_POOL
from swarmd.errors import InvalidArgumentError
from swarmd.rules.lifecycle import stopping
from swarmd.rules.networking import addresses
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common.ipam import drivers, host_ranges
from workers.manager.common.ipam.address_pool import NoAddressError

VXLAN_IDS: Final = "com.docker.network.driver.overlay.vxlanid_list"
_MTU: Final = "com.docker.network.driver.mtu"
_VXLAN_OVERHEAD: Final = 50
_FALLBACK_POOLS: Final = (IPv4Network("172.28.0.0/14"), IPv4Network("198.18.0.0/15"))
"""For nodes that are in the default pool. Docker Engine allocates from 172.17.0.0 upwards."""
DEFAULT_PREFIX_LENGTH: Final = 24
_ANY: Final = IPv4Network("0.0.0.0/0")  # 0.0.0.0/N requests any free subnet of that size
MAX_PREFIX_LENGTH: Final = 29  # gateway, node, service and three tasks
_INGRESS_PREFIX_LENGTH: Final = 20  # must fit every node and every task that publishes a port
_FIRST_VXLAN_ID: Final = 4096  # Windows rejects lower IDs
_LAST_VXLAN_ID: Final = (1 << 24) - 1


def allocate(
    tx: ReadTx, network: api.Network, recently_removed: Collection[api.Network] = ()
) -> None:
    """Set a network's IPAM configuration and driver state from its spec.

    The subnets and IDs of `recently_removed` networks are avoided unless they are requested or no
    other subnet is free. Raises InvalidArgumentError for an invalid or conflicting request, and
    NoAddressError if the pools are exhausted.
    """
    if networks.is_local(network):
        _copy_local_config(network)
        return
    others = [other for other in tx.networks.find() if other.id != network.id]
    spec = network.spec
    options = spec.ipam.driver.options
    driver_name = drivers.choose(spec, drivers.available_drivers(tx))
    if driver_name == networks.NODES:
        _validate_native(spec)
    ipam = api.IPAMOptions(driver=api.Driver(name="default", options=options))
    for requested in spec.ipam.configs or [api.IPAMConfig()]:
        subnet = parse(requested.subnet) if requested.subnet else _ANY
        if subnet is not None and subnet.network_address == _ANY.network_address:
            known = [*others, api.Network(ipam=ipam)]
            subnet = _find_free_subnet(tx, spec, known, subnet.prefixlen, recently_removed)
        else:
            subnet = _validate_subnet(requested.subnet, subnet, others, ipam.configs)
        config = ipam.configs.add(
            family=api.IPAMConfig.AddressFamily.IPV4,
            subnet=str(subnet),
            range=str(IPv4Network(requested.range, strict=False)) if requested.range else "",
            reserved=requested.reserved,
        )
        gateway = addresses.parse(requested.gateway) if requested.gateway else _first_host(config)
        if gateway in (subnet[0], subnet[-1]):
            raise InvalidArgumentError(
                f"gateway {gateway}: the first and last addresses of {subnet} are reserved"
            )
        config.gateway = str(gateway)
    driver = api.Driver(name=driver_name, options=spec.driver_config.options)
    driver.options[VXLAN_IDS] = ",".join(
        map(str, _allocate_vxlan_ids(spec, others, len(ipam.configs), recently_removed))
    )
    if driver_name == networks.NODES and host_ranges.routes_around_pools(tx):
        driver.options[networks.ROUTED_POOL] = "true"
    network.driver_state.CopyFrom(driver)
    network.ipam.CopyFrom(ipam)


def change_driver(
    tx: WriteTx, network_id: str, driver: str, avoid: Collection[api.Network], *, keep: bool = False
) -> api.Network:
    """Allocate a network again for the other driver. Raises InvalidArgumentError, NoAddressError.

    It gets a VXLAN ID and, unless the user chose one, a subnet that no network in `avoid` has,
    because both drivers use a host at once. `keep` retains any subnet that the hosts do not use.
    """
    network = tx.networks.copy(network_id)
    trial = api.Network(id=network_id, spec=network.spec)
    options, configs = trial.spec.driver_config.options, trial.spec.ipam.configs
    options.pop(VXLAN_IDS, None)
    options[networks.CARRIER] = next(key for key, name in drivers.CHOICES.items() if name == driver)
    if networks.CARRIER in network.spec.driver_config.options:
        network.spec.driver_config.options[networks.CARRIER] = options[networks.CARRIER]
    options[networks.MOVED_AT] = str(network.meta.version.index)
    if keep and not configs and not _find_overlap(network.ipam.configs, host_ranges.in_use(tx)):
        configs.extend(network.ipam.configs)
    try:
        if driver == networks.NODES:
            _adapt_to_native(tx, trial.spec)
        allocate(tx, trial, avoid)
    except InvalidArgumentError as error:
        raise InvalidArgumentError(
            f"network {network.spec.annotations.name} cannot move, and must be replaced: {error}"
        ) from error
    network.driver_state.CopyFrom(trial.driver_state)
    network.ipam.CopyFrom(trial.ipam)
    return tx.networks.update(network)


def _adapt_to_native(tx: ReadTx, spec: api.NetworkSpec) -> None:
    """Translate the settings of an engine's network, or raise InvalidArgumentError."""
    if spec.ipv6_enabled:
        raise InvalidArgumentError("swarmd overlay networks do not support IPv6")
    # Docker keeps each network in a namespace, where it can overlap the host's.
    if subnet := _find_overlap(
        spec.ipam.configs, sorted(host_ranges.reported(tx, networks.HOST_SUBNET))
    ):
        if not spec.ingress:
            raise InvalidArgumentError(f"it overlaps {subnet}, which a host uses")
        del spec.ipam.configs[:]
    options = spec.driver_config.options
    if options.get(_MTU, "").isdecimal():  # Docker's value includes the VXLAN headers
        options[_MTU] = str(max(0, int(options[_MTU]) - _VXLAN_OVERHEAD))


def _find_overlap(
    configs: Iterable[api.IPAMConfig], ranges: Iterable[IPv4Network]
) -> IPv4Network | None:
    own = list(_subnets(configs))
    return next((other for other in ranges if any(map(other.overlaps, own))), None)


def find_movable(tx: ReadTx, new_blocks: Collection[IPv4Network] = ()) -> list[str]:
    """Return the IDs of idle networks whose automatic subnet conflicts with a node's host.

    This happens if a node joins after a network was created, which is normal for ingress. Only the
    private blocks that a node has just entered count, so that an upgrade changes no addresses.
    """
    idle = [network for network in tx.networks.find() if _can_move(tx, network)]
    taken = host_ranges.in_use(tx) if idle else set()
    if not host_ranges.configured_pools(tx):
        taken.update(new_blocks)
    return [network.id for network in idle if _find_overlap(network.ipam.configs, taken)]


def move(tx: WriteTx, network_id: str) -> None:
    """Give an idle network a new subnet and release its addresses. Raises NoAddressError."""
    network = tx.networks.copy(network_id)
    if not _can_move(tx, network):
        return
    others = [other for other in tx.networks.find() if other.id != network_id]
    config = network.ipam.configs[0]
    config.subnet = str(_find_free_subnet(tx, network.spec, others, 0, ()))
    config.gateway = str(_first_host(config))
    tx.networks.update(network)
    for node in tx.nodes.find(by.referenced_network(network_id)):
        detached = tx.nodes.copy(node.id)
        del detached.attachments[:]
        detached.attachments.extend(
            attachment for attachment in node.attachments if attachment.network.id != network_id
        )
        tx.nodes.update(detached)
    for service in list(_services_with_address(tx, network)):
        released = tx.services.copy(service.id)
        for vip in released.endpoint.virtual_ips:
            if vip.network_id == network_id:
                vip.native_addr = ""  # the allocator replaces a missing virtual IP
        tx.services.update(released)


def _can_move(tx: ReadTx, network: api.Network) -> bool:
    return (
        networks.driver(network) == networks.NODES
        and not network.spec.ipam.configs
        and not tx.tasks.count_addresses(network.id)
        and all(
            stopping.is_stopped(service.spec) or services.is_job(service)  # it may have finished
            for service in _services_with_address(tx, network)
        )
    )


def _services_with_address(tx: ReadTx, network: api.Network) -> Iterator[api.Service]:
    if not tx.services.count_addresses(network.id):
        return
    # Specs do not refer to the ingress network.
    find = tx.services.find
    for service in (
        find() if networks.is_ingress(network) else find(by.referenced_network(network.id))
    ):
        if any(vip.network_id == network.id for vip in service.endpoint.virtual_ips):
            yield service


def _validate_native(spec: api.NetworkSpec) -> None:
    """Reject settings that native overlay networks do not support."""
    if len(spec.ipam.configs) > 1:
        raise InvalidArgumentError(
            "swarmd overlay networks support only one subnet: specify a larger one"
        )


def _copy_local_config(network: api.Network) -> None:
    """Copy the requested settings of a local network, which each Docker Engine allocates itself."""
    spec = network.spec
    network.driver_state.CopyFrom(spec.driver_config)
    network.ipam.driver.CopyFrom(spec.ipam.driver)
    network.ipam.configs.extend(spec.ipam.configs)


def parse(text: str) -> IPv4Network | None:
    """Parse a subnet, ignoring host bits. Return None for an IPv6 subnet."""
    subnet = ipaddress.ip_network(text, strict=False)
    return subnet if isinstance(subnet, IPv4Network) else None


def first_free(
    pools: Iterable[IPv4Network], size: int, taken: Iterable[IPv4Network]
) -> IPv4Network | None:
    """Return the lowest block with prefix length `size` that does not overlap `taken`."""
    width = 1 << (32 - size)
    busy = sorted((int(subnet.network_address), int(subnet.broadcast_address)) for subnet in taken)
    for pool in sorted(pools):
        start = int(pool.network_address)
        for first, last in busy:
            if first >= start + width:
                break
            if last >= start:
                start = (last // width + 1) * width
        if start + width - 1 <= int(pool.broadcast_address):
            return IPv4Network((start, size))
    return None


def _validate_subnet(
    text: str,
    subnet: IPv4Network | None,
    others: Iterable[api.Network],
    siblings: Iterable[api.IPAMConfig],
) -> IPv4Network:
    """Return a user-specified subnet after checking its family, size and overlaps."""
    if subnet is None:
        raise InvalidArgumentError(
            f"subnet {text}: overlay networks do not support IPv6. Use an IPv4 subnet or omit it"
        )
    if subnet.prefixlen > MAX_PREFIX_LENGTH:
        raise InvalidArgumentError(
            f"subnet {text} is too small for a network: /{MAX_PREFIX_LENGTH} is the smallest"
        )
    for other, name in [
        *_allocated_subnets(others),
        *((sibling, "this network") for sibling in _subnets(siblings)),
    ]:
        if subnet.overlaps(other):
            raise InvalidArgumentError(
                f"subnet {text} overlaps with {other} of {name}: use another subnet, or omit it"
                " to get a free one"
            )
    return subnet


def _find_free_subnet(
    tx: ReadTx,
    spec: api.NetworkSpec,
    others: Sequence[api.Network],
    prefix_length: int,
    recently_removed: Collection[api.Network],
) -> IPv4Network:
    """Return a free block with the given prefix length, or the cluster's default for 0."""
    cluster = next(iter(tx.clusters.find()), api.Cluster())
    configured = host_ranges.configured_pools(tx)
    size = prefix_length or cluster.subnetSize or DEFAULT_PREFIX_LENGTH
    # Also avoid subnets that were requested but are not allocated yet.
    pending = (
        _subnets(network.spec.ipam.configs) for network in others if not network.ipam.configs
    )
    taken = [subnet for subnet, _ in _allocated_subnets(others)]
    taken += [subnet for subnets in pending for subnet in subnets]
    taken += host_ranges.in_use(tx)
    if not configured:
        taken += host_ranges.private_blocks(tx.nodes.find())
    preferred = min(size, _INGRESS_PREFIX_LENGTH) if spec.ingress and not prefix_length else size
    recent = [subnet for network in recently_removed for subnet in _subnets(network.ipam.configs)]
    tiers = [configured or [DEFAULT_POOL]]
    if tiers == [[DEFAULT_POOL]]:
        tiers += [[pool] for pool in _FALLBACK_POOLS]
    for pools in tiers:
        for length, avoided in ((preferred, recent), (size, recent), (size, ())):
            if block := first_free(pools, length, [*taken, *avoided]):
                return block
    searched = ", ".join(str(pool) for pools in tiers for pool in pools)
    raise NoAddressError(
        f"no subnet of size /{size} is left in {searched}: remove unused networks or specify a"
        " subnet. Ranges that a node is in or has a route to are not used"
    )


def _allocated_subnets(others: Iterable[api.Network]) -> Iterator[tuple[IPv4Network, str]]:
    for network in others:
        for subnet in _subnets(network.ipam.configs):
            yield subnet, f"network {network.spec.annotations.name}"


def _subnets(configs: Iterable[api.IPAMConfig]) -> Iterator[IPv4Network]:
    parsed = (parse(config.subnet) for config in configs if config.subnet)
    return (subnet for subnet in parsed if subnet is not None)


def _first_host(config: api.IPAMConfig) -> ipaddress.IPv4Address:
    within = IPv4Network(config.range or config.subnet, strict=False)
    edge = IPv4Network(config.subnet).network_address
    reserved = set(config.reserved.values())
    return next(address for address in within if address != edge and str(address) not in reserved)


def _allocate_vxlan_ids(
    spec: api.NetworkSpec,
    others: Iterable[api.Network],
    count: int,
    recently_removed: Iterable[api.Network],
) -> list[int]:
    """Return one VXLAN ID per subnet: the requested IDs, or those after the highest in use."""
    taken = set(_used_vxlan_ids(others))
    if requested := spec.driver_config.options.get(VXLAN_IDS, ""):
        return _parse_vxlan_ids(requested, taken, count)
    taken.update(_used_vxlan_ids(recently_removed))
    highest = max((_FIRST_VXLAN_ID - 1, *taken))
    if highest + count <= _LAST_VXLAN_ID:
        return list(range(highest + 1, highest + count + 1))
    free = (
        vxlan_id for vxlan_id in range(_FIRST_VXLAN_ID, _LAST_VXLAN_ID + 1) if vxlan_id not in taken
    )
    ids = [vxlan_id for vxlan_id, _ in zip(free, range(count), strict=False)]
    if len(ids) < count:
        raise NoAddressError("no VXLAN ID is available: remove unused networks")
    return ids


def _used_vxlan_ids(others: Iterable[api.Network]) -> Iterator[int]:
    for other in others:
        texts = other.driver_state.options.get(VXLAN_IDS, "").split(",")
        yield from (int(text) for text in texts if text.isdecimal())


def _parse_vxlan_ids(requested: str, taken: set[int], count: int) -> list[int]:
    texts = [text.strip() for text in requested.split(",")]
    if not all(text.isascii() and text.isdecimal() for text in texts) or len(texts) != count:
        raise InvalidArgumentError(
            f"{VXLAN_IDS}={requested}: expected {count} comma-separated IDs, one per subnet"
        )
    ids = [int(text) for text in texts]
    if max(ids) > _LAST_VXLAN_ID or not all(ids) or len(set(ids)) < count:
        raise InvalidArgumentError(
            f"{VXLAN_IDS}={requested}: IDs must be unique and between 1 and {_LAST_VXLAN_ID}"
        )
    if conflicts := sorted(taken.intersection(ids)):
        raise InvalidArgumentError(f"VXLAN ID {conflicts[0]} is in use by another network")
    return ids
