"""/services: lists, changes, and counts of running tasks."""

from random import SystemRandom
from typing import Any, Final

from swarmd import api
from swarmd.api import defaults, routing_mesh, service_warnings
from swarmd.docker_json.services import SERVICE, STATUS, read_service
from swarmd.docker_json.tables import JsonObject, to_json
from workers.web.cluster import Cluster
from workers.web.engine_api import queries
from workers.web.engine_api.adaptation import adapt
from workers.web.engine_api.name_generator import generate_name
from workers.web.http.messages import HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_FILTERS: Final = ("name", "id", "label", "mode", "runtime")
_AUTHORIZATION: Final = "x-registry-auth"
_MODES: Final = ("replicated", "global", "replicated-job", "global-job")
_SOURCES: Final = ("spec", "previous-spec")


async def list_services(call: Call) -> Response:
    query = call.request.query
    wanted, counted = queries.parse_filters(query, _FILTERS), queries.is_true(query, "status")
    queries.check_choices(wanted, "mode", _MODES)
    cluster = await call.cluster()
    found = await cluster.list(
        "service",
        name_prefixes=wanted.get("name"),
        id_prefixes=wanted.get("id"),
        labels=queries.parse_labels(wanted.get("label", ())),
        runtimes=wanted.get("runtime", ["container"]),
    )
    if modes := wanted.get("mode"):
        found = [one for one in found if _mode(one) in modes]
    shapes = [to_json(SERVICE, one) for one in found]
    if counted and found:
        await _count(cluster, shapes)
    return json_response(shapes)


def _mode(service: api.Service) -> str:
    return (service.spec.WhichOneof("mode") or "replicated").replace("_", "-")


async def _count(cluster: Cluster, shapes: list[JsonObject]) -> None:
    asked = api.ListServiceStatusesRequest(services=[one["ID"] for one in shapes])
    reply = await cluster.call("ListServiceStatuses", asked)
    counts = {one.service_id: to_json(STATUS, one) for one in reply.statuses}
    for one in shapes:
        one["ServiceStatus"] = counts.get(one["ID"])


async def inspect(call: Call) -> Response:
    whole = queries.is_true(call.request.query, "insertDefaults")
    service = await (await call.cluster()).find("service", call.params["id"])
    if whole:
        service.spec.CopyFrom(defaults.interpolate(service.spec))
    return json_response(to_json(SERVICE, service))


async def create(call: Call) -> Response:
    body = await call.request.json()
    cluster = await call.cluster()
    spec = read_service(body, call.warnings)
    call.warnings.extend([*await _settle(cluster, spec), *service_warnings.of_spec(spec)])
    spec.annotations.name = spec.annotations.name or generate_name(SystemRandom())
    if given := call.request.headers.get(_AUTHORIZATION, ""):
        spec.task.container.pull_options.registry_auth = given
    reply = await cluster.call("CreateService", api.CreateServiceRequest(spec=spec))
    made = {"ID": reply.service.id} | ({"Warnings": call.warnings} if call.warnings else {})
    return json_response(made, 201)


async def update(call: Call) -> Response:
    body, query = await call.request.json(), call.request.query
    version, source = (
        queries.parse_version(query, "service"),
        query.get("registryAuthFrom") or "spec",
    )
    if (rollback := query.get("rollback") or "none") not in ("none", "previous"):
        raise HttpError(400, f"invalid rollback '{rollback}': use previous or none")
    if source not in _SOURCES:
        raise HttpError(400, f"invalid registryAuthFrom '{source}'")
    cluster = await call.cluster()
    spec = read_service(body, call.warnings)
    call.warnings.extend([*await _settle(cluster, spec), *service_warnings.of_spec(spec)])
    service = await cluster.find("service", call.params["id"])
    _keep_credentials(spec, service, call.request.headers.get(_AUTHORIZATION, ""), source)
    if 0 < service.spec_version.index < version:
        # Its spec is as the client knows it: what changed since is how far its last update is.
        version = max(version, service.meta.version.index)
    request = api.UpdateServiceRequest(
        service_id=service.id, service_version=api.Version(index=version), spec=spec
    )
    if rollback == "previous":
        request.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
    await cluster.call("UpdateService", request)
    return json_response({"Warnings": call.warnings or None})


async def remove(call: Call) -> Response:
    cluster = await call.cluster()
    service = await cluster.find("service", call.params["id"])
    await cluster.call("RemoveService", api.RemoveServiceRequest(service_id=service.id))
    return Response()


async def _settle(cluster: Cluster, spec: api.ServiceSpec) -> list[str]:
    """Put ids in place of the networks' names, and what is there in place of what is not.

    What has changed in its meaning, in sentences.
    """
    if not spec.task.networks and spec.networks:
        spec.task.networks.extend(spec.networks)
    spec.ClearField("networks")
    named = {}
    for one in spec.task.networks:
        found = await cluster.find("network", one.target)
        one.target = found.id
        named[found.id] = found
    if not (named or spec.endpoint.ports):
        return []
    carried = routing_mesh.is_available(spec, await cluster.list("node"))
    return adapt(spec, named, has_overlay=carried)


def _keep_credentials(spec: api.ServiceSpec, service: api.Service, given: str, source: str) -> None:
    """Who updates without credentials for the registry leaves those that the service had."""
    before: Any = service.spec if source == "spec" else service.previous_spec
    kept = before.task.container.pull_options.registry_auth
    if given or kept:
        spec.task.container.pull_options.registry_auth = given or kept


ROUTES: Final = (
    Route("GET", "/services", list_services),
    Route("GET", "/services/{id}", inspect),
    Route("POST", "/services/create", create),
    Route("POST", "/services/{id}/update", update),
    Route("DELETE", "/services/{id}", remove),
)
