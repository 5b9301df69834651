"""/networks: the cluster's, and beside them those of this host's own engine."""

from typing import Any, Final

from grpc import StatusCode, aio

from swarmd import api
from swarmd.api import service_warnings, tasks
from swarmd.api.networks import OVERLAY, is_encrypted, is_ingress, is_predefined, overlay_drivers
from swarmd.docker_json.networks import network_to_json as shape
from swarmd.docker_json.networks import read_network
from swarmd.docker_json.tables import lowercase_keys
from swarmd.errors import NotFoundError
from workers.web.cluster import Cluster
from workers.web.engine_api import queries
from workers.web.engine_api.timestamps import parse_nanoseconds
from workers.web.http.messages import HandlerResult, HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_SCOPES: Final = ("swarm", "global", "local")
_FILTERS: Final = ("name", "id", "label", "driver", "scope", "type", "dangling")


async def list_networks(call: Call) -> Response:
    wanted = queries.parse_filters(call.request.query, _FILTERS)
    queries.check_choices(wanted, "type", ("builtin", "custom"))
    queries.check_choices(wanted, "scope", _SCOPES)
    dangling = queries.boolean_filter(wanted, "dangling")
    ours: list[Any] = []
    if "swarm" in wanted.get("scope", ["swarm"]) and call.host.is_manager():
        cluster = await call.cluster()
        found = await cluster.list("network", labels=queries.parse_labels(wanted.get("label", ())))
        if dangling is not None:
            used = await _used_ids(cluster)
            found = [net for net in found if dangling != (net.id in used or is_ingress(net))]
        ours = [shape(one, call.minor) for one in found if not is_predefined(one)]
        ours = [one for one in ours if _fits(one, wanted)]
    if call.host.engine is None:
        return json_response(ours)
    theirs = await call.host.engine.fetch("GET", f"/networks{call.request.query_suffix}")
    own = [one for one in theirs or () if isinstance(one, dict) and one.get("Scope") != "swarm"]
    return json_response([*ours, *own])


async def _used_ids(cluster: Cluster) -> set[str]:
    specs = [service.spec for service in await cluster.list("service")]
    active = [task for task in await cluster.list("task") if not tasks.is_terminal(task)]
    used = {link.target for spec in specs for link in (*spec.networks, *spec.task.networks)}
    return used | {link.network.id for task in active for link in task.networks}


def _fits(one: dict[str, Any], wanted: queries.Filters) -> bool:
    tests = {
        "name": lambda value: queries.search(value, one["Name"]),
        "id": one["Id"].startswith,
        "driver": lambda value: one["Driver"] == value,
        "type": lambda value: value == "custom",
    }
    return queries.matches(wanted, one["Labels"] or {}, tests)


async def inspect(call: Call) -> HandlerResult:
    """The cluster's, and only then the engine's, unless another scope is asked for."""
    scope, wanted = call.request.query.get("scope", ""), call.params["id"]
    verbose = queries.is_true(call.request.query, "verbose")
    if scope in ("", "swarm") and call.host.is_manager():
        cluster = await call.cluster()
        if found := await _find(cluster, wanted):
            details = {"Services": await _services(cluster, found.id)} if verbose else {}
            return json_response(shape(found, call.minor, inspected=True) | details)
    if scope == "swarm" or call.host.engine is None:
        raise NotFoundError("network", wanted)
    return await call.host.engine.proxy(call.request)


async def _services(cluster: Cluster, network_id: str) -> dict[str, Any]:
    """Describe the services that have running tasks on the network."""
    services: dict[str, Any] = {}
    for task in filter(tasks.is_running, await cluster.list("task")):
        addresses = [
            ip for link in task.networks if link.network.id == network_id for ip in link.addresses
        ]
        if not addresses:
            continue
        name, endpoint = task.service_annotations.name, task.endpoint
        vip = next((ip.addr for ip in endpoint.virtual_ips if ip.network_id == network_id), "")
        ports = [
            f"Target: {port.target_port}, Publish: {port.published_port}" for port in endpoint.ports
        ]
        service = services.setdefault(
            name, {"VIP": vip.partition("/")[0], "Ports": ports, "Tasks": []}
        )
        task_name = f"{name}.{task.slot or task.node_id}.{task.id}"
        service["Tasks"].append({"Name": task_name, "EndpointIP": addresses[0].partition("/")[0]})
    return services


async def _find(cluster: Cluster, wanted: str) -> api.Network | None:
    try:
        found: api.Network = await cluster.find("network", wanted)
    except NotFoundError:
        return None
    return None if is_predefined(found) else found


async def create(call: Call) -> Response:
    body = await call.request.json()
    given = lowercase_keys(body)
    spans = given.get("driver") == OVERLAY or given.get("scope") == "swarm" or given.get("ingress")
    if (not spans or given.get("configonly")) and call.host.engine is not None:
        status, answer = await call.host.engine.request("POST", "/networks/create", body)
        return json_response(answer, status)
    cluster = await call.cluster()
    spec = read_network(body, call.warnings)
    spec.driver_config.name = spec.driver_config.name or OVERLAY
    name = spec.annotations.name
    if await cluster.list("network", names=[name]):
        raise HttpError(409, f"network with name {name} already exists")
    if not any(map(overlay_drivers, await cluster.list("node"))):
        _drop_default_drivers(spec, call.warnings)
    reply = await cluster.call("CreateNetwork", api.CreateNetworkRequest(spec=spec))
    has_ipv6 = any(":" in pool.subnet for pool in reply.network.ipam.configs)
    if ignored := list(service_warnings.of_network(reply.network)):
        call.warnings.extend(ignored)
    elif spec.ipv6_enabled and not has_ipv6:
        call.warnings.append("EnableIPv6 is set, but swarmd allocated no IPv6 subnet")
    return json_response({"Id": reply.network.id, "Warning": "; ".join(call.warnings)}, 201)


def _drop_default_drivers(spec: api.NetworkSpec, warnings: list[str]) -> None:
    """Adapt the spec to a cluster without overlay support, which rejects every driver."""
    reason = "no node supports overlay networks (see `swarmd status`)"
    if is_encrypted(spec):
        raise HttpError(400, f"cannot create an encrypted network: {reason}")
    if options := sorted({*spec.driver_config.options, *spec.ipam.driver.options}):
        warnings.append(f"driver options {', '.join(options)} are ignored: {reason}")
    if spec.driver_config.name == OVERLAY:
        spec.ClearField("driver_config")
    if spec.ipam.driver.name == "default":
        spec.ipam.ClearField("driver")


async def remove(call: Call) -> HandlerResult:
    if call.host.is_manager():
        cluster = await call.cluster()
        if found := await _find(cluster, call.params["id"]):
            await cluster.call("RemoveNetwork", api.RemoveNetworkRequest(network_id=found.id))
            return Response(status=204)
    if call.host.engine is None:
        raise NotFoundError("network", call.params["id"])
    return await call.host.engine.proxy(call.request)


async def prune(call: Call) -> Response:
    """Remove those that nothing is on, the engine's own too."""
    wanted = queries.parse_filters(call.request.query, ("label", "label!", "until"))
    cutoffs = [parse_nanoseconds(value, "until") for value in wanted.get("until", ())]
    gone: list[str] = []
    if call.host.is_manager():
        cluster = await call.cluster()
        found = await cluster.list("network", labels=queries.parse_labels(wanted.get("label", ())))
        ours = [network for network in found if _may_prune(network, wanted, cutoffs)]
        gone += [one.spec.annotations.name for one in ours if await _is_removed(cluster, one)]
    if call.host.engine is not None:
        answer = await call.host.engine.fetch("POST", f"/networks/prune{call.request.query_suffix}")
        gone += (answer or {}).get("NetworksDeleted") or ()
    return json_response({"NetworksDeleted": gone or None})


def _may_prune(network: api.Network, wanted: queries.Filters, cutoffs: list[int]) -> bool:
    if is_ingress(network) or is_predefined(network):
        return False
    if "label!" in wanted and queries.has_labels(network.spec.annotations.labels, wanted["label!"]):
        return False
    return all(network.meta.created_at.ToNanoseconds() <= cutoff for cutoff in cutoffs)


async def _is_removed(cluster: Cluster, network: api.Network) -> bool:
    try:
        await cluster.call("RemoveNetwork", api.RemoveNetworkRequest(network_id=network.id))
    except aio.AioRpcError as error:
        if error.code() is not StatusCode.FAILED_PRECONDITION:  # it is in use
            raise
        return False
    return True


ROUTES: Final = (
    Route("GET", "/networks", list_networks),
    Route("GET", "/networks/{id}", inspect),
    Route("POST", "/networks/create", create),
    Route("POST", "/networks/prune", prune),
    Route("DELETE", "/networks/{id}", remove),
)
