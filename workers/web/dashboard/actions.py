"""Dashboard actions. Each one makes the same API calls as the equivalent swarmctl command."""

from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from random import SystemRandom
from typing import Any, Final

from swarmd import api
from swarmd.api.lifecycle import stopping
from swarmd.api.protos.deployments_pb2 import Deployment, StartOperationRequest
from swarmd.api.protos.deployments_pb2_grpc import DeploymentsStub
from swarmd.common import ids
from swarmd.rpc import service_restarts
from swarmd.rpc.lists import if_supported
from swarmd.rpc.updates import update_object
from workers.web.cluster import Cluster
from workers.web.dashboard import rollbacks
from workers.web.http.messages import HttpError

_NO_REPLICA: Final = "no replica is running: roll back the service, or deploy it again"


async def _scale(cluster: Cluster, object_id: str, body: Mapping[str, Any]) -> None:
    count = body.get("count")
    if type(count) is not int or count < 0:
        raise HttpError(400, f"invalid replica count {count!r}: must be a non-negative integer")

    def change(spec: api.ServiceSpec) -> None:
        if not spec.HasField("replicated"):
            raise HttpError(400, "only replicated services can be scaled")
        spec.replicated.replicas = count

    await _update(cluster, object_id, change)


async def _operate(
    action: Deployment.Action.ValueType, cluster: Cluster, object_id: str, body: Mapping[str, Any]
) -> None:
    """Stop, start or restart a service on the manager, or from here if one is older than 0.6.0."""
    service = await cluster.find("service", object_id)
    request = StartOperationRequest(
        id=ids.new_id(SystemRandom()), action=action, service_ids=[service.id]
    )
    call = cluster.change(DeploymentsStub(cluster.channel).StartOperation, request)
    if (response := await if_supported(call)) is None:
        fallbacks = {Deployment.STOP: _stop, Deployment.START: _start}
        await fallbacks.get(action, _restart)(cluster, object_id, body)
    elif action == Deployment.RESTART and not response.deployment.members[0].change:
        raise HttpError(409, _NO_REPLICA)


async def _restart(cluster: Cluster, object_id: str, _: Mapping[str, Any]) -> None:
    def change(spec: api.ServiceSpec) -> None:
        spec.task.force_update += 1

    service = await cluster.find("service", object_id)
    current = await service_restarts.tasks_to_replace(cluster.list, service)
    if current is None:
        await _update(cluster, object_id, change)
    elif not current:
        raise HttpError(409, _NO_REPLICA)
    else:
        await cluster.replace_tasks(current)


async def _stop(cluster: Cluster, object_id: str, _: Mapping[str, Any]) -> None:
    await _replace_spec(cluster, object_id, stopping.stopped)


async def _start(cluster: Cluster, object_id: str, _: Mapping[str, Any]) -> None:
    await _replace_spec(cluster, object_id, stopping.started)


async def _replace_spec(
    cluster: Cluster, service_id: str, convert: Callable[[api.ServiceSpec], api.ServiceSpec]
) -> None:
    """Update the service unless another client has already made the change."""
    service = await cluster.find("service", service_id)
    if (spec := convert(service.spec)) != service.spec:
        await update_object(cluster.call, service, api.UpdateServiceRequest(spec=spec))


async def _update(
    cluster: Cluster, service_id: str, change: Callable[[api.ServiceSpec], None]
) -> None:
    service = await cluster.find("service", service_id)
    request = api.UpdateServiceRequest(spec=service.spec)
    change(request.spec)
    await update_object(cluster.call, service, request)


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
