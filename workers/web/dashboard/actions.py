"""Dashboard actions. Each makes the calls of the equivalent command, and returns their result."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any, Final

from swarmd import api
from swarmd.api.protos.deployments_pb2 import AwaitChangesRequest, Deployment, StartOperationRequest
from swarmd.rpc.updates import update_object
from workers.web.cluster import Cluster
from workers.web.dashboard import operations, rollbacks
from workers.web.dashboard.views import View
from workers.web.http.messages import HttpError


async def _scale(cluster: Cluster, object_id: str, body: Mapping[str, Any]) -> View:
    count = body.get("count")
    if type(count) is not int or not 0 <= count < 1 << 63:
        raise HttpError(400, f"invalid replica count {count!r}: must be a non-negative integer")
    service = await cluster.find("service", object_id)
    if not service.spec.HasField("replicated"):
        raise HttpError(400, "only replicated services can be scaled")
    current = service.spec.replicated.replicas
    if body.get("shown", current) != current:
        reason = f"the number of replicas has changed to {current} in the meantime"
        raise HttpError(409, f"{reason}: open this dialog again")
    request = api.UpdateServiceRequest(spec=service.spec)
    request.spec.replicated.replicas = count
    updated = (await update_object(cluster.call, service, request)).service
    change = AwaitChangesRequest.Change(
        service=updated, kind=Deployment.SCALE, time=updated.meta.updated_at
    )
    return await operations.await_change(cluster, change)


async def _operate(
    action: Deployment.Action.ValueType, cluster: Cluster, object_id: str, _: Mapping[str, Any]
) -> View:
    """Stop, start or restart a service on the manager."""
    service = await cluster.find("service", object_id)
    request = StartOperationRequest(action=action, service_ids=[service.id])
    return await operations.start(cluster, request)


async def _set_availability(
    availability: api.NodeSpec.Availability.ValueType,
    cluster: Cluster,
    node_id: str,
    _: Mapping[str, Any],
) -> View:
    node = await cluster.find("node", node_id)
    request = api.UpdateNodeRequest(spec=node.spec)
    request.spec.availability = availability
    await update_object(cluster.call, node, request)
    return {}


ACTIONS: Final[Mapping[str, Callable[[Cluster, str, Mapping[str, Any]], Awaitable[View]]]] = {
    "scale": _scale,
    "restart": partial(_operate, Deployment.RESTART),
    "stop": partial(_operate, Deployment.STOP),
    "start": partial(_operate, Deployment.START),
    "roll back": rollbacks.roll_back_service,
    "roll back stack": rollbacks.roll_back_stack,
    "drain": partial(_set_availability, api.NodeSpec.Availability.DRAIN),
    "activate": partial(_set_availability, api.NodeSpec.Availability.ACTIVE),
}
