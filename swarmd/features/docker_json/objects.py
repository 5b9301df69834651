"""Conversion of any cluster object to Docker's JSON."""

from typing import Any, Final

from swarmd import api
from swarmd.features.docker_json.networks import network_to_full_json
from swarmd.features.docker_json.nodes import NODE
from swarmd.features.docker_json.payloads import CONFIG, SECRET
from swarmd.features.docker_json.services import SERVICE
from swarmd.features.docker_json.swarm import CLUSTER
from swarmd.features.docker_json.tables import JsonObject, Table, to_json
from swarmd.features.docker_json.tasks import TASK
from swarmd.features.docker_json.volumes import VOLUME

_TABLES: Final[dict[type, Table]] = {
    api.Cluster: CLUSTER,
    api.Config: CONFIG,
    api.Node: NODE,
    api.Secret: SECRET,
    api.Service: SERVICE,
    api.Task: TASK,
    api.Volume: VOLUME,
}


def to_full_json(message: Any) -> JsonObject:
    """Return an object with every field present, using None for unset fields.

    This is the form that templates such as {{.Spec.Mode.Replicated.Replicas}} operate on.
    """
    if isinstance(message, api.Network):
        return network_to_full_json(message)
    return to_json(_TABLES[type(message)], message, full=True)
