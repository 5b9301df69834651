"""The engine's own networks for those between nodes: one on each bridge that the agent made.

An engine gives a container its place on a network of its own alone. Ours has the bridge, the subnet
and this node's address as the gateway; it gives no address by itself, as managers do that.
"""

import contextlib
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

from docker import APIClient
from docker.types import IPAMConfig, IPAMPool

from swarmd.logs import fields, get_logger
from workers.agent.executors import AttachedNetwork
from workers.agent.executors.docker.container import OWNER_LABEL, network_name
from workers.agent.executors.docker.engine import Engine
from workers.agent.executors.docker.errors import ConflictError
from workers.agent.executors.errors import ExecutorError, GoneError, TemporaryError
from workers.agent.networks.overlay.kernel import CommandError, remove_unmarked

log = get_logger(__name__)
_BRIDGE: Final = "com.docker.network.bridge.name"
_MTU: Final = "com.docker.network.driver.mtu"


class BridgeNetworks:
    """Those of one engine."""

    def __init__(self, engine: Engine, owner: str) -> None:
        self._engine = engine
        self._owner = owner
        self._in_hand: Counter[str] = Counter()

    @contextlib.contextmanager
    def reserve(self, networks: Sequence[AttachedNetwork]) -> Iterator[None]:
        """None of these is removed until the block ends: by then it has its container."""
        names = [network_name(one) for one in networks]
        self._in_hand.update(names)
        try:
            yield
        finally:
            self._in_hand.subtract(names)

    async def ensure(self, network: AttachedNetwork) -> None:
        """Have the engine know it; raises ExecutorError."""
        name = network_name(network)
        with contextlib.suppress(GoneError):
            found = await self._engine.call(lambda client: client.inspect_network(name))
            if _fits(found, network):
                return
            await self._replace(name)
        pool = IPAMPool(
            subnet=network.subnet, gateway=network.gateway, iprange=f"{network.gateway}/32"
        )
        with contextlib.suppress(ConflictError):  # another task has just made it
            await self._engine.call(
                lambda client: client.create_network(
                    name,
                    driver="bridge",
                    options={_BRIDGE: network.bridge, _MTU: str(network.mtu)},
                    ipam=IPAMConfig(pool_configs=[pool]),
                    check_duplicate=True,
                    internal=network.is_internal,
                    labels={OWNER_LABEL: self._owner},
                )
            )

    async def _replace(self, name: str) -> None:
        """This node has another address there than before."""
        try:
            await self._engine.call(lambda client: client.remove_network(name))
        except GoneError:
            raise
        except ExecutorError as error:  # containers from before are on it still
            raise TemporaryError(f"network {name} is of another subnet: {error}") from error

    async def connect(self, container: str, networks: Sequence[AttachedNetwork]) -> None:
        """Put it on those that it is not on yet: engines take one with a new container."""
        found = await self._engine.inspect(container)
        there = found["NetworkSettings"].get("Networks") or {}
        for one in networks:
            if network_name(one) not in there:
                await self._connect(container, one)

    async def _connect(self, container: str, network: AttachedNetwork) -> None:
        await self._engine.call(
            lambda client: client.connect_container_to_network(
                container, network_name(network), ipv4_address=network.address
            )
        )

    async def prune(self) -> None:
        """Remove those that no container has any more."""
        label = f"{OWNER_LABEL}={self._owner}"
        try:
            found = await self._engine.call(
                lambda client: client.networks(filters={"label": [label]})
            )
            for one in found:
                await self._remove_unused(one)
        except (ExecutorError, CommandError) as error:
            log.warning("cannot remove an engine's unused networks", extra=fields(reason=error))

    async def _remove_unused(self, network: Mapping[str, Any]) -> None:
        name = network["Name"]
        users = await self._engine.call(
            lambda client: client.containers(all=True, filters={"network": [name]})
        )
        if not users and not self._in_hand[name]:
            with contextlib.suppress(GoneError):
                await self._engine.call(lambda client: remove(client, network))


def remove(client: APIClient, network: Mapping[str, Any]) -> None:
    """Remove one that is unused, as `client.networks` tells of it; raises KernelError too. Blocks.

    An engine that starts makes a bridge for each network that it still has, also where the agent
    has taken that down. It would leave it behind: the first one was not its own.
    """
    if bridge := (network.get("Options") or {}).get(_BRIDGE):
        remove_unmarked(bridge)
    client.remove_network(network["Name"])


def _fits(found: Mapping[str, Any], network: AttachedNetwork) -> bool:
    pools = found["IPAM"].get("Config") or [{}]
    return bool(
        found["Options"].get(_BRIDGE) == network.bridge
        and pools[0].get("Subnet") == network.subnet
        and pools[0].get("Gateway") == network.gateway
        and found["Internal"] == network.is_internal
    )
