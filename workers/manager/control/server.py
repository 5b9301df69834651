"""The Control service, assembled from the handler classes.

Each class implements a separate set of methods, so their order does not matter.
"""

from swarmd import api
from swarmd.api.protos import control_pb2_grpc
from workers.manager.control.clusters import Clusters
from workers.manager.control.configs import Configs
from workers.manager.control.extensions import Extensions, Resources
from workers.manager.control.networks import Networks
from workers.manager.control.nodes import Nodes
from workers.manager.control.secrets import Secrets
from workers.manager.control.services import Services
from workers.manager.control.tasks import Tasks
from workers.manager.control.volumes import Volumes


class ControlServicer(
    Services,
    Tasks,
    Nodes,
    Clusters,
    Networks,
    Secrets,
    Configs,
    Extensions,
    Resources,
    Volumes,
    control_pb2_grpc.ControlServicer,
):
    """The complete control API. See `Handlers` for the constructor arguments."""

    async def remove_object(self, kind: str, object_id: str) -> None:
        """Remove a secret, config or network of a removed stack, with the checks of its call."""
        if kind == "secret":
            await self.RemoveSecret(api.RemoveSecretRequest(secret_id=object_id), None)
        elif kind == "config":
            await self.RemoveConfig(api.RemoveConfigRequest(config_id=object_id), None)
        else:
            await self.RemoveNetwork(api.RemoveNetworkRequest(network_id=object_id), None)
