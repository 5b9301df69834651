"""Dashboard actions. Each one makes the same API calls as the equivalent swarmctl command."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from random import SystemRandom
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.api.protos.deployments_pb2_grpc import DeploymentsStub
from swarmd.common import ids
from swarmd.rpc.lists import if_supported
from swarmd.rpc.unsupported import joining_error
from swarmd.rpc.updates import update_object
from workers.web.cluster import Cluster
from workers.web.dashboard import rollbacks
from workers.web.http.messages import HttpError

_NO_REPLICA: Final = "no replica is running: roll back the service, or deploy it again"


async def _scale(cluster: Cluster, object_id: str, body: Mapping[str, Any]) -> None:
    count = body.get("count")
    if type(count) is not int or count < 0:
        raise HttpError(400, f"invalid replica count {count!r}: must be a non-negative integer")

    service = await cluster.find("service", object_id)
    if not service.spec.HasField("replicated"):
        raise HttpError(400, "only replicated services can be scaled")
    request = api.UpdateServiceRequest(spec=service.spec)
    request.spec.replicated.replicas = count
    await update_object(cluster.call, service, request)


async def _operate(
    action: Deployment.Action.ValueType, cluster: Cluster, object_id: str, _: Mapping[str, Any]
) -> None:
    """Stop, start or restart a service on the manager."""
    service = await cluster.find("service", object_id)
    request = StartOperationRequest(
        id=ids.new_id(SystemRandom()), action=action, service_ids=[service.id]
    )
    call = cluster.change(DeploymentsStub(cluster.channel).StartOperation, request)
    if (response := await if_supported(call)) is None:
        raise HttpError(409, str(joining_error()))
    if action == Deployment.RESTART and not response.deployment.members[0].change:
        raise HttpError(409, _NO_REPLICA)


async def _drain(cluster: Cluster, object_id: str, _: Mapping[str, Any]) -> None:
    await _set_availability(cluster, object_id, api.NodeSpec.Availability.DRAIN)


async def _activate(cluster: Cluster, object_id: str, _: Mapping[str, Any]) -> None:
    await _set_availability(cluster, object_id, api.NodeSpec.Availability.ACTIVE)


async def _set_availability(
    cluster: Cluster, node_id: str, availability: api.NodeSpec.Availability.ValueType
) -> None:
    node = await cluster.find("node", node_id)
    request = api.UpdateNodeRequest(spec=node.spec)
    request.spec.availability = availability
    await update_object(cluster.call, node, request)


ACTIONS: Final[Mapping[str, Callable[[Cluster, str, Mapping[str, Any]], Awaitable[None]]]] = {
    "scale": _scale,
    "restart": partial(_operate, Deployment.RESTART),
    "stop": partial(_operate, Deployment.STOP),
    "start": partial(_operate, Deployment.START),
    "roll back": rollbacks.roll_back_service,
    "roll back stack": rollbacks.roll_back_stack,
    "drain": _drain,
    "activate": _activate,
}
