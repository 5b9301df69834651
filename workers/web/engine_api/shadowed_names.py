"""Keep the engine from resolving a service's name as a hostname in a standalone container.

Such a container uses the engine's DNS server, because it may also be on local networks. That server
prefers the hostnames of local containers, but forwards a name that is the alias of a broken link.
"""

from typing import Final

from swarmd.api.protos.discovery_pb2 import FollowResponse
from swarmd.state import cache_files, mirror
from swarmd.state.state_dir import StateDir

_MISSING_CONTAINER: Final = "swarmd-service.invalid"


def links(state_dir: StateDir, network_id: str) -> list[str]:
    """Return a link for each service name on the network that is also a task's hostname."""
    path = state_dir.discovery
    discovery = cache_files.load(FollowResponse, path, lambda: mirror.read(path))
    if discovery is None:
        return []
    tasks = (*discovery.tasks, *discovery.starting_tasks)
    hostnames = {name.lower() for task in tasks for name in task.names}
    names = {
        name
        for service in discovery.services
        for network in service.networks
        if network.id == network_id
        for name in (service.name, *network.aliases)
        if name.lower() in hostnames and ":" not in name
    }
    return [f"{_MISSING_CONTAINER}:{name}" for name in sorted(names)]
