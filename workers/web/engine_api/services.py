"""The /services endpoints."""

import contextlib
import functools
from collections.abc import Sequence
from random import Random, SystemRandom
from typing import Any, Final

from swarmd import api
from swarmd.api.networks import spans_nodes
from swarmd.features.docker_json.services import SERVICE, STATUS, read_service
from swarmd.features.docker_json.tables import JsonObject, to_json
from swarmd.rules import defaults
from swarmd.rules.networking import domains, routing_mesh
from swarmd.rules.releases import revisions
from swarmd.rules.releases.equivalence import keep_stored_form
from swarmd.rules.runtime import replica_data
from swarmd.rules.scheduling.constraints import InvalidConstraintError
from swarmd.rules.scheduling.placement_keys import find_mistakes
from swarmd.rules.settings import cluster_warnings, service_warnings
from workers.web.cluster import Cluster
from workers.web.engine_api import protections, queries
from workers.web.engine_api.adaptation import adapt, adapt_stack_process
from workers.web.engine_api.networks import find_for_service
from workers.web.http.messages import (
    HttpError,
    Response,
    encode_json,
    encoded_json_response,
    json_response,
)
from workers.web.http.routes import Call, Route

_FILTERS: Final = ("name", "id", "label", "mode", "runtime")
_AUTHORIZATION: Final = "x-registry-auth"
_MODES: Final = ("replicated", "global", "replicated-job", "global-job")
_AUTH_SOURCES: Final = ("spec", "previous-spec")
_MAX_CACHED_SERVICES: Final = 4096
_MAX_CACHED_BYTES: Final = 4096
_ADJECTIVES: Final = (
    *("agile", "amber", "brave", "bright", "calm", "candid", "clever", "cosy", "eager", "early"),
    *("fair", "fleet", "frank", "gentle", "glad", "golden", "happy", "hardy", "jolly", "keen"),
    *("kind", "lively", "loyal", "lucid", "merry", "mild", "neat", "nimble", "patient", "plucky"),
    *("proud", "quick", "quiet", "ready", "robust", "sharp", "silver", "steady", "sunny", "swift"),
    *("tidy", "upbeat", "vivid", "warm", "wise", "witty", "young", "zesty"),
)
_ANIMALS: Final = (
    *("badger", "beaver", "bee", "bison", "crane", "cricket", "curlew", "deer", "dolphin", "eagle"),
    *("egret", "falcon", "ferret", "finch", "fox", "gannet", "gecko", "goose", "hare", "heron"),
    *("ibex", "jackdaw", "kestrel", "lark", "lizard", "lynx", "magpie", "marten", "mole", "newt"),
    *("orca", "otter", "owl", "plover", "puffin", "raven", "robin", "salmon", "seal", "sparrow"),
    *("starling", "stork", "swallow", "swan", "tern", "toad", "trout", "wren"),
)


async def list_services(call: Call) -> Response:
    query = call.request.query
    filters, with_status = queries.parse_filters(query, _FILTERS), queries.is_true(query, "status")
    queries.check_choices(filters, "mode", _MODES)
    cluster = await call.cluster()
    services = await cluster.list(
        "service",
        name_prefixes=filters.get("name"),
        id_prefixes=filters.get("id"),
        labels=queries.parse_labels(filters.get("label", ())),
        runtimes=filters.get("runtime", ["container"]),
    )
    if modes := filters.get("mode"):
        services = [service for service in services if _mode(service) in modes]
    results = [_encode(service) for service in services]
    if with_status and services:
        counts = await _task_counts(cluster, services)
        results = [
            b'%b,"ServiceStatus":%b}' % (result.removesuffix(b"}"), counts[service.id])
            for result, service in zip(results, services, strict=True)
        ]
    return encoded_json_response(b"[%b]" % b",".join(results))


def _encode(service: api.Service) -> bytes:
    """Return a service as JSON. Results are cached, because proxies poll the list constantly."""
    data = service.SerializeToString()
    convert = _convert if len(data) <= _MAX_CACHED_BYTES else _convert.__wrapped__
    return convert(data)


@functools.lru_cache(maxsize=_MAX_CACHED_SERVICES)
def _convert(data: bytes) -> bytes:
    return encode_json(_to_json(api.Service.FromString(data)))


def _to_json(service: api.Service) -> JsonObject:
    """Convert a service. Traefik ignores its virtual IPs unless the spec has an endpoint mode."""
    result = to_json(SERVICE, service)
    if service.endpoint.virtual_ips:
        result["Spec"].setdefault("EndpointSpec", {"Mode": "vip"})
    return result


def _mode(service: api.Service) -> str:
    return (service.spec.WhichOneof("mode") or "replicated").replace("_", "-")


async def _task_counts(cluster: Cluster, services: list[api.Service]) -> dict[str, bytes]:
    """Return the JSON of each service's status, by service ID."""
    request = api.ListServiceStatusesRequest(services=[service.id for service in services])
    reply = await cluster.call("ListServiceStatuses", request)
    return {
        status.service_id: _encode_status(
            status.running_tasks, status.desired_tasks, status.completed_tasks
        )
        for status in reply.statuses
    }


@functools.lru_cache(maxsize=256)  # many services have the same counts
def _encode_status(running: int, desired: int, completed: int) -> bytes:
    status = api.ListServiceStatusesResponse.ServiceStatus(
        running_tasks=running, desired_tasks=desired, completed_tasks=completed
    )
    return encode_json(to_json(STATUS, status))


async def inspect(call: Call) -> Response:
    insert_defaults = queries.is_true(call.request.query, "insertDefaults")
    service = await (await call.cluster()).find("service", call.params["id"])
    if insert_defaults:
        service.spec.CopyFrom(defaults.interpolate(service.spec))
    return json_response(_to_json(service))


async def create(call: Call) -> Response:
    body = await call.request.json()
    cluster = await call.cluster()
    spec = read_service(body, call.warnings)
    await _prepare(call, spec, api.ServiceSpec())
    spec.annotations.name = spec.annotations.name or generate_name(SystemRandom())
    if credentials := call.request.headers.get(_AUTHORIZATION, ""):
        spec.task.container.pull_options.registry_auth = credentials
    reply = await cluster.call("CreateService", api.CreateServiceRequest(spec=spec))
    result = {"ID": reply.service.id} | ({"Warnings": call.warnings} if call.warnings else {})
    return json_response(result, 201)


async def update(call: Call) -> Response:
    body, query = await call.request.json(), call.request.query
    version, source = (
        queries.parse_version(query, "service"),
        query.get("registryAuthFrom") or "spec",
    )
    if (rollback := query.get("rollback") or "none") not in ("none", "previous"):
        raise HttpError(400, f"invalid rollback '{rollback}': use previous or none")
    if source not in _AUTH_SOURCES:
        raise HttpError(400, f"invalid registryAuthFrom '{source}'")
    cluster = await call.cluster()
    spec = read_service(body, call.warnings)
    service = await cluster.find("service", call.params["id"])
    if rollback == "none":
        protections.preserve(spec, service.spec)
    await _prepare(call, spec, service.spec)
    _set_credentials(spec, service, call.request.headers.get(_AUTHORIZATION, ""), source)
    keep_stored_form(spec, service.spec)
    if 0 < max(service.spec_version.index, service.amended_version) < version:
        # The client has the current spec. Only the update status has changed since it read it.
        version = max(version, service.meta.version.index)
    request = api.UpdateServiceRequest(
        service_id=service.id, service_version=api.Version(index=version), spec=spec
    )
    if rollback == "previous":
        request.rollback = api.UpdateServiceRequest.Rollback.PREVIOUS
        call.warnings.extend(revisions.rollback_warnings(service))
    await cluster.call("UpdateService", request)
    return json_response({"Warnings": call.warnings or None})


async def remove(call: Call) -> Response:
    cluster = await call.cluster()
    service = await cluster.find("service", call.params["id"])
    await cluster.call("RemoveService", api.RemoveServiceRequest(service_id=service.id))
    return Response()


async def _prepare(call: Call, spec: api.ServiceSpec, stored: api.ServiceSpec) -> None:
    """Adapt the spec to the cluster, and add the warnings that swarmctl would print."""
    domains.mark(spec)
    networks, warnings = await _resolve_networks(call, spec), call.warnings
    nodes: Sequence[api.Node] = ()
    if networks or spec.endpoint.ports or spec.task.placement.constraints:
        nodes = await (await call.cluster()).reported_nodes()
    warnings += adapt(spec, networks, has_overlay=routing_mesh.is_available(spec, nodes))
    warnings += adapt_stack_process(spec, stored, networks, nodes)
    warnings += service_warnings.of_spec(spec)
    warnings += replica_data.change_warnings(stored, spec)
    attached = [networks[attachment.target] for attachment in spec.task.networks]
    warnings += cluster_warnings.of_attachments(spec.task, filter(spans_nodes, attached), nodes)
    for network in attached:  # the Docker CLI does not print the warnings of a stack's networks
        name = network.spec.annotations.name
        warnings += (f"network {name}: {text}" for text in service_warnings.of_network(network))
    with contextlib.suppress(InvalidConstraintError):  # the manager rejects the spec
        warnings += (message for *_, message in find_mistakes(spec.task.placement))
        warnings += cluster_warnings.of_service(spec, nodes)


async def _resolve_networks(call: Call, spec: api.ServiceSpec) -> dict[str, api.Network]:
    """Replace network names with IDs, and return the networks by ID."""
    if not spec.task.networks and spec.networks:
        spec.task.networks.extend(spec.networks)
    spec.ClearField("networks")
    networks = {}
    for attachment in spec.task.networks:
        network = await find_for_service(call, attachment.target)
        attachment.target = network.id
        networks[network.id] = network
    return networks


def _set_credentials(
    spec: api.ServiceSpec, service: api.Service, credentials: str, source: str
) -> None:
    """Set the registry credentials, keeping the stored ones if the request has none."""
    old_spec: Any = service.spec if source == "spec" else service.previous_spec
    stored = old_spec.task.container.pull_options.registry_auth
    if credentials or stored:
        spec.task.container.pull_options.registry_auth = credentials or stored


ROUTES: Final = (
    Route("GET", "/services", list_services),
    Route("GET", "/services/{id}", inspect),
    Route("POST", "/services/create", create),
    Route("POST", "/services/{id}/update", update),
    Route("DELETE", "/services/{id}", remove),
)


def generate_name(rng: Random) -> str:
    """Return a name such as "brave_otter42". The number makes collisions unlikely."""
    parts = rng.choice(_ADJECTIVES), rng.choice(_ANIMALS)
    return f"{'_'.join(parts)}{rng.randrange(1000)}"
