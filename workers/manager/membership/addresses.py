"""Detection of the manager's advertised address, and validation of peer addresses.

A configured address is used as is. Otherwise, the manager advertises the source address of its
route to the other managers. Detection is repeated because routes can appear late, networks can come
up in any order, and DHCP leases can expire. The last address is kept while there is no route.
Loopback addresses are only valid between managers on the same host.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from swarmd.common.clock import Clock
from swarmd.common.concurrency import sleep_aligned, time_limit
from swarmd.common.logs import fields, get_logger
from swarmd.config import NodeConfig
from swarmd.rpc.sockets import (
    WILDCARD_HOSTS,
    default_route_host,
    is_loopback,
    join_host_port,
    source_host,
    split_host_port,
)

log = get_logger(__name__)
_CONNECT_TIMEOUT_SECONDS: Final = 1.0
_POLL_SECONDS: Final = 2.0
_ALONE_POLL_SECONDS: Final = 10.0


def listens_everywhere(config: NodeConfig) -> bool:
    """Return whether the manager listens on a wildcard address and advertises none."""
    host, _ = split_host_port(config.listen_remote_api)
    return not config.advertise_remote_api and host in WILDCARD_HOSTS


def configured_address(config: NodeConfig, port: int) -> str:
    """Return the advertise address, falling back to the listen address.

    Returns "" if only a wildcard address is configured.
    """
    if listens_everywhere(config):
        return ""
    if not config.advertise_remote_api:
        return f"{config.listen_remote_api.rpartition(':')[0]}:{port}"
    advertised = config.advertise_remote_api
    host, _, port_text = advertised.rpartition(":")
    if ":" in host and not advertised.startswith("["):
        return join_host_port(advertised, port)
    has_port = host and port_text.isdecimal() and not advertised.endswith("]")
    return advertised if has_port else f"{advertised}:{port}"


def choose_host(current: str, sources: Iterable[str], default: str) -> str:
    """Choose the local address to advertise, or return "" if none is known.

    `sources` are the source addresses of the routes to the other managers. `default`, the source
    address of the default route, is the fallback. `current` is preferred while it is usable.
    """
    hosts = sorted(filter(None, sources))
    candidates = [host for host in hosts if not is_loopback(host)] or hosts
    if candidates:
        return current if current in candidates else max(candidates, key=candidates.count)
    return default or ("" if is_loopback(current) else current)


def is_peer_address(address: str, own: str) -> bool:
    """Return whether a manager at `own` could reach another manager at `address`."""
    (host, _), (own_host, _) = split_host_port(address), split_host_port(own)
    return address != own and (not is_loopback(host) or is_loopback(own_host))


def replace_loopback(address: str, caller: str) -> str:
    """Replace a loopback host in `address` with the host of a remote caller."""
    (host, port), (caller_host, _) = split_host_port(address), split_host_port(caller)
    if is_loopback(host) and caller_host and not is_loopback(caller_host):
        return join_host_port(caller_host, int(port))
    return address


class AdvertiseAddress:
    """The address that this manager advertises.

    `text` is the current HOST:PORT, or "" until one is known. `members` returns the addresses of
    all managers, including this one, by node ID.
    """

    def __init__(
        self,
        config: NodeConfig,
        port: int,
        node_id: str,
        members: Callable[[], Mapping[str, str]],
        clock: Clock,
    ) -> None:
        self._configured = configured_address(config, port)
        self._port = port
        self._node_id = node_id
        self._members = members
        self._clock = clock
        self._host = split_host_port(members().get(node_id, ""))[0]
        self.text = self._configured

    async def refresh(self, *extra_peers: str) -> str:
        """Detect and return the address, using the routes to the members and `extra_peers`."""
        if not self._configured:
            current = join_host_port(self._host, self._port)
            known = [address for name, address in self._members().items() if name != self._node_id]
            others = [address for address in known if is_peer_address(address, current)]
            await asyncio.to_thread(self._detect, [*others, *extra_peers])
        return self.text

    async def run(self) -> None:
        """Refresh the address periodically until cancelled."""
        while True:
            await self.refresh()
            is_alone = self._members().keys() <= {self._node_id}
            await sleep_aligned(self._clock, _ALONE_POLL_SECONDS if is_alone else _POLL_SECONDS)

    def _detect(self, others: list[str]) -> None:
        host = choose_host(self._host, map(source_host, others), default_route_host())
        text = join_host_port(host, self._port) if host else ""
        if self.text and text != self.text:
            log.info("this manager's advertised address changed", extra=fields(now=text))
        self._host, self.text = host, text


async def accepts_connections(addr: str) -> bool:
    """Return whether the port accepts TCP connections. This is not a health check."""
    host, port = split_host_port(addr)
    try:
        async with time_limit(_CONNECT_TIMEOUT_SECONDS):
            _, writer = await asyncio.open_connection(host, int(port))
    except (OSError, ValueError, OverflowError):
        return False
    writer.close()
    return True
