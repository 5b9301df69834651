"""Adapt a service spec to a cluster that has no overlay networking.

Overlay networks and the routing mesh are provided by swarmd nodes or by Docker Engines in the
swarm. Without them, host processes use the host's network and containers use their engine's default
network. Ports are then published in host mode, so that the service can still run.
"""

from collections.abc import Mapping

from swarmd import api
from swarmd.api.networking import routing_mesh
from swarmd.api.networks import is_predefined


def adapt(
    spec: api.ServiceSpec, networks: Mapping[str, api.Network], *, has_overlay: bool
) -> list[str]:
    """Modify the spec in place so that it can run, and return a warning for each change.

    `networks` contains the networks that the spec refers to, by ID.
    """
    if has_overlay:
        return []
    warnings = []
    unsupported = [
        attachment
        for attachment in spec.task.networks
        if not is_predefined(networks[attachment.target])
    ]
    if unsupported:
        names = ", ".join(
            networks[attachment.target].spec.annotations.name for attachment in unsupported
        )
        warnings.append(
            f"tasks will not be attached to {names}: containers use Docker's default network"
            " and host processes use the host's network"
        )
        remaining = [
            attachment for attachment in spec.task.networks if attachment not in unsupported
        ]
        del spec.task.networks[:]
        spec.task.networks.extend(remaining)
    return [*warnings, *routing_mesh.fall_back(spec.endpoint.ports)]
