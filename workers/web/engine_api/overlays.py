"""Present the engine's bridge networks as the overlay networks that they implement.

The agent attaches containers to an overlay through a local bridge network with its own name and
ID. Clients must see only the overlay, because they compare a container's networks with a service's.
"""

from collections.abc import Iterable, Sequence
from typing import Final, Self

from swarmd import api
from swarmd.api import networks
from swarmd.features.docker_json.tables import JsonObject
from swarmd.state.engine_bridges import OWNER_LABEL, bridge_name
from workers.web.engine_api import local_tasks
from workers.web.host import Host

SHORT_ID_LENGTH: Final = 12


def is_bridge(engine_network: JsonObject) -> bool:
    """Return whether an agent created this network for an overlay."""
    return OWNER_LABEL in (engine_network.get("Labels") or {})


class Overlays:
    """A set of swarmd overlay networks."""

    def __init__(self, tasks: Iterable[api.Task] = ()) -> None:
        self.by_bridge: dict[str, api.Network] = {}
        self.add(attachment.network for task in tasks for attachment in task.networks)

    @classmethod
    async def load(cls, host: Host) -> Self:
        """Return the networks that this node's tasks use."""
        return cls(await local_tasks.read(host))

    def add(self, candidates: Iterable[api.Network]) -> None:
        for network in candidates:
            if networks.driver(network) == networks.NODES:
                self.by_bridge[bridge_name(network)] = network

    def find(self, reference: str) -> api.Network | None:
        """Find a network by name, ID or short ID. If a name was reused, the newest one wins."""
        matches = [
            network
            for network in self.by_bridge.values()
            if reference == network.spec.annotations.name
            or (len(reference) >= SHORT_ID_LENGTH and network.id.startswith(reference))
        ]
        return max(matches, key=lambda network: network.meta.version.index, default=None)

    def expand_filter(self, references: Sequence[str]) -> list[str]:
        """Add the engine's names to the values of a `network` filter."""
        return [*references, *map(bridge_name, filter(None, map(self.find, references)))]

    def translate_container(self, container: JsonObject) -> None:
        """Rewrite a container's summary or details in place."""
        config = container.get("HostConfig") or {}
        if network := self.by_bridge.get(config.get("NetworkMode", "")):
            config["NetworkMode"] = network.spec.annotations.name
        endpoints = (container.get("NetworkSettings") or {}).get("Networks") or {}
        for name in list(endpoints):
            if network := self.by_bridge.get(name):
                endpoint = endpoints.pop(name) | {"NetworkID": network.id}
                endpoints[network.spec.annotations.name] = endpoint

    def translate_event(self, event: JsonObject) -> None:
        """Rewrite a network event in place."""
        actor = event["Actor"]
        if network := self.by_bridge.get((actor.get("Attributes") or {}).get("name", "")):
            actor["ID"] = network.id
            actor["Attributes"] |= {"name": network.spec.annotations.name, "type": networks.OVERLAY}
