"""Dashboard actions. Each one makes the same API calls as the equivalent swarmctl command."""

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api.lifecycle import stopping
from swarmd.rpc import restarts
from swarmd.rpc.updates import update_object
from workers.web.cluster import Cluster
from workers.web.dashboard import rollbacks
from workers.web.http.messages import HttpError


async def _scale(cluster: Cluster, object_id: str, body: Mapping[str, Any]) -> None:
    count = body.get("count")
    if type(count) is not int or count < 0:
        raise HttpError(400, f"invalid replica count {count!r}: must be a non-negative integer")

    def change(spec: api.ServiceSpec) -> None:
        if not spec.HasField("replicated"):
            raise HttpError(400, "only replicated services can be scaled")
        spec.replicated.replicas = count

    await _update(cluster, object_id, change)


async def _restart(cluster: Cluster, object_id: str, _: Mapping[str, Any]) -> None:
    def change(spec: api.ServiceSpec) -> None:
        spec.task.force_update += 1

    service = await cluster.find("service", object_id)
    current = await restarts.tasks_to_replace(cluster.list, service)
    if current is None:
        await _update(cluster, object_id, change)
    elif not current:
        raise HttpError(409, "no replica is running: roll back the service, or deploy it again")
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
    "restart": _restart,
    "stop": _stop,
    "start": _start,
    "roll back": rollbacks.roll_back_service,
    "roll back stack": rollbacks.roll_back_stack,
    "drain": _drain,
    "activate": _activate,
}
