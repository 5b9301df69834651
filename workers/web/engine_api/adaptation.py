"""What a service that was written for Docker gets where the cluster lacks what it asks for (pure).

Networks and the routing mesh are carried by Docker Engines in the swarm, or by swarmd's own nodes,
which have them for host processes too. Where there is neither, host processes are on their host's
network, and containers on their own engine's. So that the service runs all the same, its ports are
then published on the nodes of its tasks.
"""

from collections.abc import Mapping

from swarmd import api
from swarmd.api import routing_mesh
from swarmd.api.networks import is_predefined


def adapt(
    spec: api.ServiceSpec, networks: Mapping[str, api.Network], *, has_overlay: bool
) -> list[str]:
    """Change the spec so that it can run here, and say how.

    `networks` are those that it names, by id; `carried` says whether its tasks can be on them.
    """
    if has_overlay:
        return []
    told = []
    lost = [one for one in spec.task.networks if not is_predefined(networks[one.target])]
    if lost:
        titles = ", ".join(networks[one.target].spec.annotations.name for one in lost)
        told.append(
            f"no task is attached to {titles}: containers are on their engine's default network,"
            " host processes on the host's"
        )
        kept = [one for one in spec.task.networks if one not in lost]
        del spec.task.networks[:]
        spec.task.networks.extend(kept)
    return [*told, *routing_mesh.fall_back(spec.endpoint.ports)]
