"""The address at which others find this manager, and whether another manager answers at its own.

A configured address is used as it is. Otherwise it is the address that other managers see, by the
route to them. It is looked up again and again, because a route may appear late, a second network
may come first, or a DHCP lease may end. While there is no route, the last address stays. A loopback
address means another host to everybody else: it is used on one host only, and never believed from
another.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from ipaddress import ip_address
from typing import Final

from swarmd.clock import Clock, time_limit
from swarmd.config import NodeConfig
from swarmd.logs import fields, get_logger
from swarmd.rpc.sockets import default_route_host, join_host_port, source_host, split_host_port

log = get_logger(__name__)
_EVERY_ADDRESS: Final = frozenset({"", "0.0.0.0", "::"})  # noqa: S104  compared, not bound
_REACH_SECONDS: Final = 1.0
_LOOK_SECONDS: Final = 2.0


def listens_everywhere(config: NodeConfig) -> bool:
    """On every address of the host, with no word on which of them others should use."""
    host, _ = split_host_port(config.listen_remote_api)
    return not config.advertise_remote_api and host in _EVERY_ADDRESS


def listen_address(config: NodeConfig) -> str:
    """What to listen on: one that is found at an IPv6 address listens there too, IPv4 included."""
    host, port = split_host_port(config.listen_remote_api)
    told = config.advertise_remote_api
    is_ipv6 = told.startswith("[") or told.count(":") > 1
    return f"[::]:{port}" if is_ipv6 and host in {"", "0.0.0.0"} else config.listen_remote_api  # noqa: S104


def configured_address(config: NodeConfig, port: int) -> str:
    """Where other nodes find the remote port: as advertised, else as listened on.

    Empty for a port on every address, of which nothing is said.
    """
    if listens_everywhere(config):
        return ""
    if not config.advertise_remote_api:
        return f"{config.listen_remote_api.rpartition(':')[0]}:{port}"
    told = config.advertise_remote_api
    host, _, given = told.rpartition(":")
    if ":" in host and not told.startswith("["):
        return join_host_port(told, port)
    whole = host and given.isdecimal() and not told.endswith("]")
    return told if whole else f"{told}:{port}"


def choose_host(current: str, towards: Iterable[str], default: str) -> str:
    """Which of this host's addresses others are told (pure); empty where none is known.

    `towards` are those that its packets to the other managers bear, `default` that of the default
    route, which counts where no other manager is known. The `current` one stays as long as it can.
    """
    found = sorted(filter(None, towards))
    outward = [one for one in found if not is_loopback(one)] or found
    if outward:
        return current if current in outward else max(outward, key=outward.count)
    return default or ("" if is_loopback(current) else current)


def is_loopback(host: str) -> bool:
    """Whether the host is a loopback address or `localhost`; other names are not resolved."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def is_peer_address(address: str, own: str) -> bool:
    """Whether that can be the address of another manager, for one that is found at `own` (pure)."""
    (host, _), (here, _) = split_host_port(address), split_host_port(own)
    return address != own and (not is_loopback(host) or is_loopback(here))


def replace_loopback(address: str, caller: str) -> str:
    """Where a manager is that says so, and calls from HOST:PORT `caller` (pure)."""
    (host, port), (seen, _) = split_host_port(address), split_host_port(caller)
    if is_loopback(host) and seen and not is_loopback(seen):
        return join_host_port(seen, int(port))
    return address


class AdvertiseAddress:
    """`text` is HOST:PORT as others are told it now; empty as long as nothing is known.

    `book` gives the managers' addresses by node id, this one's with them.
    """

    def __init__(
        self,
        config: NodeConfig,
        port: int,
        node_id: str,
        book: Callable[[], Mapping[str, str]],
        clock: Clock,
    ) -> None:
        self._given = configured_address(config, port)
        self._port = port
        self._node_id = node_id
        self._book = book
        self._clock = clock
        self._host = split_host_port(book().get(node_id, ""))[0]
        self.text = self._given

    async def refresh(self, *further: str) -> str:
        """The text as of now; `further` managers count beside those in the book."""
        if not self._given:
            here = join_host_port(self._host, self._port)
            known = [at for name, at in self._book().items() if name != self._node_id]
            others = [at for at in known if is_peer_address(at, here)]
            await asyncio.to_thread(self._look, [*others, *further])
        return self.text

    async def run(self) -> None:
        """Look again and again, until cancelled."""
        while True:
            await self.refresh()
            await self._clock.sleep(_LOOK_SECONDS)

    def _look(self, others: list[str]) -> None:
        host = choose_host(self._host, map(source_host, others), default_route_host())
        text = join_host_port(host, self._port) if host else ""
        if self.text and text != self.text:
            log.info("this manager's advertised address changed", extra=fields(now=text))
        self._host, self.text = host, text


async def accepts_connections(addr: str) -> bool:
    """Whether a manager's port does, now: what it says there, its own health tells."""
    host, port = split_host_port(addr)
    try:
        async with time_limit(_REACH_SECONDS):
            _, writer = await asyncio.open_connection(host, int(port))
    except (OSError, ValueError, OverflowError):
        return False
    writer.close()
    return True
