"""The subnet, the gateway and the VXLAN id of a network that spans nodes (pure).

What is taken is read from the store's networks, in the transaction that writes. Without a wish the
lowest free block of the cluster's address pools is given, past those in which nodes live: a
container there could not reach them.
"""

import ipaddress
from collections.abc import Collection, Iterable, Iterator, Sequence
from ipaddress import IPv4Network
from typing import Final

from swarmd import api
from swarmd.api import addresses, networks
from swarmd.errors import InvalidArgumentError, ResourceExhaustedError
from swarmd.rpc.sockets import split_host_port
from swarmd.store import ReadTx
from workers.manager.ipam import drivers

VXLAN_IDS: Final = "com.docker.network.driver.overlay.vxlanid_list"
DEFAULT_POOL: Final = "10.0.0.0/8"
DEFAULT_PREFIX_LENGTH: Final = 24
_ANY: Final = IPv4Network("0.0.0.0/0")  # with another length: any free one of that size
MAX_PREFIX_LENGTH: Final = 29  # gateway, node, service and three tasks
_SIZE_OF_INGRESS: Final = 20  # all nodes are in it, and all that publish a port
_FIRST_VXLAN_ID: Final = 4096  # Windows refuses those below
_LAST_VXLAN_ID: Final = (1 << 24) - 1


def allocate(
    tx: ReadTx, network: api.Network, recently_removed: Collection[api.Network] = ()
) -> None:
    """Give it all that an engine needs to make it, as its spec wishes.

    Without a wish it gets nothing that the `resting` ones had, while anything else is free.
    Raises InvalidArgumentError for what cannot be had, ResourceExhaustedError where none is left.
    """
    if networks.is_local(network):
        _leave_to_engines(network)
        return
    others = [one for one in tx.networks.find() if one.id != network.id]
    spec = network.spec
    options = spec.ipam.driver.options
    carrier = drivers.choose(spec, drivers.available_drivers(tx))
    if carrier == networks.NODES:
        _check_ours(spec)
    ipam = api.IPAMOptions(driver=api.Driver(name="default", options=options))
    for wanted in spec.ipam.configs or [api.IPAMConfig()]:
        subnet = parse(wanted.subnet) if wanted.subnet else _ANY
        if subnet is not None and subnet.network_address == _ANY.network_address:
            known = [*others, api.Network(ipam=ipam)]
            subnet = _free(tx, spec, known, subnet.prefixlen, recently_removed)
        else:
            subnet = _checked(wanted.subnet, subnet, others, ipam.configs)
        config = ipam.configs.add(
            family=api.IPAMConfig.AddressFamily.IPV4,
            subnet=str(subnet),
            range=str(IPv4Network(wanted.range, strict=False)) if wanted.range else "",
            reserved=wanted.reserved,
        )
        gateway = addresses.parse(wanted.gateway) if wanted.gateway else _first_host(config)
        if gateway in (subnet[0], subnet[-1]):
            raise InvalidArgumentError(
                f"gateway {gateway}: the first and the last address of {subnet} are nobody's"
            )
        config.gateway = str(gateway)
    driver = api.Driver(name=carrier, options=spec.driver_config.options)
    driver.options[VXLAN_IDS] = ",".join(
        map(str, _vxlan_ids(spec, others, len(ipam.configs), recently_removed))
    )
    network.driver_state.CopyFrom(driver)
    network.ipam.CopyFrom(ipam)


def _check_ours(spec: api.NetworkSpec) -> None:
    """What networks of swarmd's own nodes do not have is refused: nobody is to rely on it."""
    if len(spec.ipam.configs) > 1:
        raise InvalidArgumentError("a network of swarmd's nodes has one subnet: name a larger one")


def _leave_to_engines(network: api.Network) -> None:
    """Each engine chooses by itself, within the subnets that a user may have named."""
    spec = network.spec
    network.driver_state.CopyFrom(spec.driver_config)
    network.ipam.driver.CopyFrom(spec.ipam.driver)
    network.ipam.configs.extend(spec.ipam.configs)


def parse(text: str) -> IPv4Network | None:
    """The subnet, also where an address within it was written; None for one of IPv6."""
    found = ipaddress.ip_network(text, strict=False)
    return found if isinstance(found, IPv4Network) else None


def first_free(
    pools: Iterable[IPv4Network], size: int, taken: Iterable[IPv4Network]
) -> IPv4Network | None:
    """The lowest block with a prefix of that length that overlaps with none of those."""
    width = 1 << (32 - size)
    busy = sorted((int(one.network_address), int(one.broadcast_address)) for one in taken)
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


def _checked(
    text: str,
    subnet: IPv4Network | None,
    others: Iterable[api.Network],
    own: Iterable[api.IPAMConfig],
) -> IPv4Network:
    """The subnet that a user names, which can be had."""
    if subnet is None:
        raise InvalidArgumentError(
            f"subnet {text}: networks between nodes have no IPv6. Name an IPv4 subnet, or none"
        )
    if subnet.prefixlen > MAX_PREFIX_LENGTH:
        raise InvalidArgumentError(
            f"subnet {text} is too small for a network: /{MAX_PREFIX_LENGTH} is the smallest"
        )
    for other, name in [*_given(others), *((one, "this network") for one in _subnets(own))]:
        if subnet.overlaps(other):
            raise InvalidArgumentError(
                f"subnet {text} overlaps with {other}, which {name} has: name another, or none"
                " to get a free one"
            )
    return subnet


def _free(
    tx: ReadTx,
    spec: api.NetworkSpec,
    others: Sequence[api.Network],
    wanted: int,
    resting: Collection[api.Network],
) -> IPv4Network:
    """A free block of that size, or for 0 of the cluster's."""
    cluster = next(iter(tx.clusters.find()), api.Cluster())
    pools = [IPv4Network(one) for one in cluster.defaultAddressPool or [DEFAULT_POOL]]
    size = wanted or cluster.subnetSize or DEFAULT_PREFIX_LENGTH
    # What a user wishes that has not been given yet is left alone too.
    wishes = (_subnets(one.spec.ipam.configs) for one in others if not one.ipam.configs)
    taken = [subnet for subnet, _ in _given(others)]
    taken += [subnet for subnets in wishes for subnet in subnets]
    taken += _homes(tx.nodes.find())
    roomy = min(size, _SIZE_OF_INGRESS) if spec.ingress and not wanted else size
    rests = [subnet for one in resting for subnet in _subnets(one.ipam.configs)]
    for length, avoided in ((roomy, rests), (size, rests), (size, ())):
        if found := first_free(pools, length, [*taken, *avoided]):
            return found
    raise ResourceExhaustedError(
        f"no subnet of size /{size} is left in {', '.join(map(str, pools))}: remove networks that"
        " nobody uses, or name a subnet of your own"
    )


def _given(others: Iterable[api.Network]) -> Iterator[tuple[IPv4Network, str]]:
    for one in others:
        for subnet in _subnets(one.ipam.configs):
            yield subnet, f"network {one.spec.annotations.name}"


def _subnets(configs: Iterable[api.IPAMConfig]) -> Iterator[IPv4Network]:
    found = (parse(one.subnet) for one in configs if one.subnet)
    return (one for one in found if one is not None)


def _homes(nodes: Iterable[api.Node]) -> Iterator[IPv4Network]:
    """The addresses at which nodes and managers are reached, and their hosts' own networks."""
    for node in nodes:
        for plugin in node.description.engine.plugins:
            if plugin.type == networks.HOST_SUBNET and (subnet := parse(plugin.name)):
                yield subnet
        for text in (node.status.addr, split_host_port(node.manager_status.addr)[0]):
            address = addresses.parse(text)
            if isinstance(address, ipaddress.IPv4Address):
                yield IPv4Network(address)


def _first_host(config: api.IPAMConfig) -> ipaddress.IPv4Address:
    within = IPv4Network(config.range or config.subnet, strict=False)
    edge = IPv4Network(config.subnet).network_address
    reserved = set(config.reserved.values())
    return next(one for one in within if one != edge and str(one) not in reserved)


def _vxlan_ids(
    spec: api.NetworkSpec,
    others: Iterable[api.Network],
    count: int,
    resting: Iterable[api.Network],
) -> list[int]:
    """One for each subnet: the user's, else those after the highest that is in use."""
    taken = set(_ids_of(others))
    if wish := spec.driver_config.options.get(VXLAN_IDS, ""):
        return _checked_ids(wish, taken, count)
    taken.update(_ids_of(resting))
    highest = max((_FIRST_VXLAN_ID - 1, *taken))
    if highest + count <= _LAST_VXLAN_ID:
        return list(range(highest + 1, highest + count + 1))
    free = (one for one in range(_FIRST_VXLAN_ID, _LAST_VXLAN_ID + 1) if one not in taken)
    found = [one for one, _ in zip(free, range(count), strict=False)]
    if len(found) < count:
        raise ResourceExhaustedError("no VXLAN id is left: remove networks that nobody uses")
    return found


def _ids_of(others: Iterable[api.Network]) -> Iterator[int]:
    for other in others:
        texts = other.driver_state.options.get(VXLAN_IDS, "").split(",")
        yield from (int(one) for one in texts if one.isdecimal())


def _checked_ids(wish: str, taken: set[int], count: int) -> list[int]:
    texts = [one.strip() for one in wish.split(",")]
    if not all(one.isascii() and one.isdecimal() for one in texts) or len(texts) != count:
        raise InvalidArgumentError(
            f"{VXLAN_IDS}={wish}: it is one number for each of the {count} subnets, with commas"
        )
    found = [int(one) for one in texts]
    if max(found) > _LAST_VXLAN_ID or not all(found) or len(set(found)) < count:
        raise InvalidArgumentError(
            f"{VXLAN_IDS}={wish}: each id is another, from 1 to {_LAST_VXLAN_ID}"
        )
    if both := sorted(taken.intersection(found)):
        raise InvalidArgumentError(f"VXLAN id {both[0]} is in use by another network")
    return found
