"""Docker bridge networks that attach containers to overlay networks.

Docker Engine attaches containers only to networks that it manages. Each overlay therefore gets a
Docker network with the agent's bridge and subnet, and this node's address as the gateway. The
engine allocates no addresses on it, because the managers do that.
"""

import asyncio
import contextlib
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from docker import APIClient
from docker.types import IPAMConfig, IPAMPool

from swarmd import api
from swarmd.common.logs import fields, get_logger
from swarmd.rules.scheduling import pairs
from swarmd.state import engine_bridges
from swarmd.state.engine_bridges import container_mac
from swarmd.system.commands import CommandError, parse_json, run
from workers.agent.executors import AttachedNetwork
from workers.agent.executors.docker.container import OWNER_LABEL, network_name
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.errors import ConflictError
from workers.agent.executors.errors import ExecutorError, GoneError, InProgressError, TemporaryError

log = get_logger(__name__)
_BRIDGE: Final = "com.docker.network.bridge.name"
_GATEWAY_MODE: Final = "com.docker.network.bridge.gateway_mode_ipv4"
_STALE_RECORD: Final = "networks have same bridge name"
_RELEASE_POLL_SECONDS: Final = 0.3
_MTU: Final = "com.docker.network.driver.mtu"


class BridgeNetworks:
    """The bridge networks that this node has created in one engine."""

    def __init__(self, engine: Engine, owner: str) -> None:
        self._engine = engine
        self._owner = owner
        self._reserved: Counter[str] = Counter()
        self._attached: set[str] | None = None  # known only while the node is paired
        # The engine rejects a concurrent creation as a subnet overlap, not as a name conflict.
        self._lock = asyncio.Lock()

    def configure(self, node: api.Node) -> bool:
        """Record the networks of a paired node, and return whether to prune them.

        Exited containers must not keep a network that the node has left, because the engine needs
        the subnet if the network moves back to it.
        """
        before = self._attached
        names = {engine_bridges.bridge_name(item.network) for item in node.attachments}
        self._attached = names if pairs.partner_id(node) else None
        return self._attached != before

    @contextlib.contextmanager
    def reserve(self, networks: Sequence[AttachedNetwork]) -> Iterator[None]:
        """Protect the networks from pruning while the block creates their container."""
        names = [network_name(network) for network in networks]
        self._reserved.update(names)
        try:
            yield
        finally:
            self._reserved.subtract(names)

    async def ensure(self, network: AttachedNetwork) -> None:
        """Create the network unless a matching one exists. Raise ExecutorError on failure."""
        try:
            async with self._lock:
                await self._ensure(network)
        except ExecutorError as error:
            if _STALE_RECORD in str(error):
                raise ExecutorError(self._describe_stale_record(network)) from error
            # After a move, the engine's own overlay keeps the subnet until its tasks have stopped.
            if not await self._engine.call(lambda client: client.networks(ids=[network.id])):
                raise
            await asyncio.sleep(_RELEASE_POLL_SECONDS)
            raise InProgressError(
                f"waiting for Docker Engine to release network {network.name}"
            ) from error

    def _describe_stale_record(self, network: AttachedNetwork) -> str:
        database = f"{self._engine.info.get('DockerRootDir')}/network/files/local-kv.db"
        return (
            f"Docker Engine has a stale record of network {network.name} ({_STALE_RECORD}):"
            f" stop the engine, delete {database} and start the engine."
            " Networks that swarmd did not create must then be created again"
        )

    async def _ensure(self, network: AttachedNetwork) -> None:
        name = network_name(network)
        with contextlib.suppress(GoneError):
            inspected = await self._engine.call(lambda client: client.inspect_network(name))
            if _matches(inspected, network):
                return
            await self._remove_outdated(name)
        options = {_BRIDGE: network.bridge, _MTU: str(network.mtu)}
        firewall = (self._engine.info.get("FirewallBackend") or {}).get("Driver", "")
        if firewall.startswith("nftables") and not network.is_internal:
            # This backend has no DOCKER-USER chain and would drop routing mesh traffic.
            # swarmd's own filter protects the bridge.
            options[_GATEWAY_MODE] = "nat-unprotected"
        pool = IPAMPool(
            subnet=network.subnet, gateway=network.gateway, iprange=f"{network.gateway}/32"
        )
        with contextlib.suppress(ConflictError):  # A request that timed out created it.
            await self._engine.call(
                lambda client: client.create_network(
                    name,
                    driver="bridge",
                    options=options,
                    ipam=IPAMConfig(pool_configs=[pool]),
                    check_duplicate=True,
                    internal=network.is_internal,
                    labels={OWNER_LABEL: self._owner},
                )
            )

    async def _remove_outdated(self, name: str) -> None:
        """Remove a network whose settings, such as this node's address, have changed."""
        try:
            await self._engine.call(lambda client: client.remove_network(name))
        except GoneError:
            raise
        except ExecutorError as error:  # Old containers are still attached.
            raise TemporaryError(f"network {name} has an outdated subnet: {error}") from error

    async def connect(self, container: str, networks: Sequence[AttachedNetwork]) -> None:
        """Connect a container to its remaining networks. Only one can be set at creation."""
        inspected = await self._engine.inspect(container)
        connected = inspected["NetworkSettings"].get("Networks") or {}
        for network in networks:
            if network_name(network) not in connected:
                await self._connect(container, network)

    async def _connect(self, container: str, network: AttachedNetwork) -> None:
        await self._engine.call(
            lambda client: client.connect_container_to_network(
                container,
                network_name(network),
                ipv4_address=network.address,
                mac_address=container_mac(network.address),
            )
        )

    async def prune(self) -> None:
        """Remove the networks that no container uses."""
        label = f"{OWNER_LABEL}={self._owner}"
        try:
            networks = await self._engine.call(
                lambda client: client.networks(filters={"label": [label]})
            )
            for network in networks:
                async with self._lock:
                    await self._remove_unused(network)
        except (ExecutorError, CommandError) as error:
            log.warning("cannot remove an engine's unused networks", extra=fields(reason=error))

    async def _remove_unused(self, network: Mapping[str, Any]) -> None:
        name = network["Name"]
        if self._reserved[name]:  # Its container may appear just after the listing below.
            return
        users = await self._engine.call(
            lambda client: client.containers(all=True, filters={"network": [name]})
        )
        if self._attached is not None and name not in self._attached:
            users = [user for user in users if user["State"] not in ("created", "exited")]
        if not users and not self._reserved[name]:
            with contextlib.suppress(GoneError):
                await self._engine.call(lambda client: remove(client, network))


def remove(client: APIClient, network: Mapping[str, Any]) -> None:
    """Remove an unused network, given its entry in `client.networks()`.

    On startup, the engine recreates the bridge of each network, even if the agent had deleted it.
    The engine would leave that bridge behind because it did not create the original, so it is
    removed here. This call blocks and may raise CommandError.
    """
    if bridge := (network.get("Options") or {}).get(_BRIDGE):
        _remove_unmarked(bridge)
    client.remove_network(network["Name"])


def _matches(inspected: Mapping[str, Any], network: AttachedNetwork) -> bool:
    pools = inspected["IPAM"].get("Config") or [{}]
    return bool(
        inspected["Options"].get(_BRIDGE) == network.bridge
        and pools[0].get("Subnet") == network.subnet
        and pools[0].get("Gateway") == network.gateway
        and inspected["Internal"] == network.is_internal
    )


def _remove_unmarked(bridge: str) -> None:
    """Delete a bridge if it exists and no node has marked it with an alias.

    This function blocks. Raises CommandError.
    """
    for link in parse_json(run("ip", "-json", "link", "show", "type", "bridge")):
        if link.get("ifname") == bridge and not link.get("ifalias"):
            run("ip", "link", "del", "dev", bridge)
