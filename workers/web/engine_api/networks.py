"""The /networks endpoints, which combine swarm networks with those of the local Docker Engine."""

import contextlib
import json
import re
from typing import Any, Final
from urllib.parse import quote, urlencode

from grpc import StatusCode, aio

from swarmd import api
from swarmd.api import tasks
from swarmd.api.networks import OVERLAY, is_encrypted, is_ingress, is_predefined, overlay_drivers
from swarmd.errors import NotFoundError, UnavailableError
from swarmd.features.docker_json.networks import network_to_json, read_network
from swarmd.features.docker_json.tables import lowercase_keys
from swarmd.rules.networking import network_addresses
from swarmd.rules.settings import service_warnings
from swarmd.state.engine_bridges import OWNER_LABEL, bridge_name
from workers.web.cluster import Cluster
from workers.web.engine_api import local_tasks, queries
from workers.web.engine_api.host_processes import container_name
from workers.web.engine_api.overlays import Overlays, is_bridge
from workers.web.engine_api.timestamps import parse_nanoseconds
from workers.web.http.messages import HandlerResult, HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_BUILT_IN: Final = ("host", "bridge", "none")
_SCOPES: Final = ("swarm", "global", "local")
_FILTERS: Final = ("name", "id", "label", "driver", "scope", "type", "dangling")


async def list_networks(call: Call) -> Response:
    filters = queries.parse_filters(call.request.query, _FILTERS)
    queries.check_choices(filters, "type", ("builtin", "custom"))
    queries.check_choices(filters, "scope", _SCOPES)
    dangling = queries.boolean_filter(filters, "dangling")
    if call.host.is_limited and "name" in filters:  # a pattern could block this process for hours
        filters = {**filters, "name": [_literal_pattern(name) for name in filters["name"]]}
    networks: list[api.Network] = []
    if "swarm" in filters.get("scope", ["swarm"]) and call.host.is_manager():
        cluster = await call.cluster()
        networks = await cluster.list(
            "network", labels=queries.parse_labels(filters.get("label", ()))
        )
        if dangling is not None:
            used = await _used_ids(cluster)
            networks = [net for net in networks if dangling != (net.id in used or is_ingress(net))]
    elif "swarm" in filters.get("scope", ["swarm"]) and not dangling:
        networks = list((await _active_overlays(call)).by_bridge.values())
    converted = (network_to_json(net, call.minor) for net in networks if not is_predefined(net))
    swarm_networks = [network for network in converted if _matches(network, filters)]
    if call.host.engine is None:
        return json_response(swarm_networks)
    engine_networks = await call.host.engine.fetch("GET", f"/networks{call.request.query_suffix}")
    local_networks = [
        network
        for network in engine_networks or ()
        if isinstance(network, dict) and network.get("Scope") != "swarm" and not is_bridge(network)
    ]
    return json_response([*swarm_networks, *local_networks])


def _literal_pattern(pattern: str) -> str:
    """Escape everything in a regular expression except its anchors."""
    text = re.escape(pattern.removeprefix("^").removesuffix("$"))
    start = "^" if pattern.startswith("^") else ""
    end = "$" if pattern.endswith("$") else ""
    return start + text + end


async def _active_overlays(call: Call) -> Overlays:
    """Return the networks that a worker reports: as in Docker, those of its running tasks."""
    local = await local_tasks.read(call.host)
    return Overlays(task for task in local if not tasks.is_terminal(task))


async def _used_ids(cluster: Cluster) -> set[str]:
    specs = [service.spec for service in await cluster.list("service")]
    active = [task for task in await cluster.list("task") if not tasks.is_terminal(task)]
    used = {link.target for spec in specs for link in (*spec.networks, *spec.task.networks)}
    return used | {link.network.id for task in active for link in task.networks}


def _matches(network: dict[str, Any], filters: queries.Filters) -> bool:
    tests = {
        "name": lambda value: queries.search(value, network["Name"]),
        "id": network["Id"].startswith,
        "driver": lambda value: network["Driver"] == value,
        "type": lambda value: value == "custom",
    }
    return queries.matches(filters, network["Labels"] or {}, tests)


async def inspect(call: Call) -> HandlerResult:
    """Look up a network in the cluster and then in the engine, unless `scope` selects one."""
    scope, reference = call.request.query.get("scope", ""), call.params["id"]
    verbose = queries.is_true(call.request.query, "verbose")
    if scope in ("", "swarm") and call.host.is_manager():
        cluster = await call.cluster()
        # The Docker CLI resolves `service create --network host` with the swarm scope.
        predefined = scope == "swarm" or call.host.engine is None or reference not in _BUILT_IN
        if network := await _find(cluster, reference, predefined=predefined):
            details = {"Services": await _describe_services(cluster, network.id)} if verbose else {}
            return json_response(await _describe(call, network) | details)
    elif scope in ("", "swarm") and (network := (await _active_overlays(call)).find(reference)):
        return json_response(await _describe(call, network))
    if scope == "swarm" or call.host.engine is None:
        raise NotFoundError("network", reference)
    return await call.host.engine.proxy(call.request)


async def _describe(call: Call, network: api.Network) -> dict[str, Any]:
    """Describe a swarm network, with this node's containers and host processes on it."""
    members: dict[str, Any] = {}
    if call.host.engine is not None:
        with contextlib.suppress(HttpError, UnavailableError):
            bridge = await call.host.engine.fetch("GET", f"/networks/{quote(bridge_name(network))}")
            members |= bridge.get("Containers") or {}
    for task in local_tasks.started_processes(await local_tasks.read(call.host)):
        for link in task.networks:
            if link.network.id == network.id and link.addresses and tasks.is_running(task):
                members[task.id] = {
                    "Name": container_name(task),
                    "EndpointID": "",
                    "MacAddress": "",
                    "IPv4Address": link.addresses[0],
                    "IPv6Address": "",
                }
    return network_to_json(network, call.minor, inspected=True) | {"Containers": members}


async def _describe_services(cluster: Cluster, network_id: str) -> dict[str, Any]:
    """Describe the services that have running tasks on the network."""
    services: dict[str, Any] = {}
    for task in filter(tasks.is_serving, await cluster.list("task")):
        addresses = [
            ip for link in task.networks if link.network.id == network_id for ip in link.addresses
        ]
        if not addresses or not tasks.belongs_to_service(task):
            continue
        name, endpoint = task.service_annotations.name, task.endpoint
        vip = next(
            (
                network_addresses.virtual_ip(ip)
                for ip in endpoint.virtual_ips
                if ip.network_id == network_id
            ),
            "",
        )
        ports = [
            f"Target: {port.target_port}, Publish: {port.published_port}" for port in endpoint.ports
        ]
        service = services.setdefault(
            name, {"VIP": vip.partition("/")[0], "Ports": ports, "Tasks": []}
        )
        task_name = f"{name}.{task.slot or task.node_id}.{task.id}"
        service["Tasks"].append({"Name": task_name, "EndpointIP": addresses[0].partition("/")[0]})
    return services


async def _find(
    cluster: Cluster, reference: str, *, predefined: bool = False
) -> api.Network | None:
    try:
        network: api.Network = await cluster.find("network", reference)
    except NotFoundError:
        return None
    return None if is_predefined(network) and not predefined else network


async def find_for_service(call: Call, reference: str) -> api.Network:
    """Find a swarm network. The engine's ID of a built-in network, such as host, also works."""
    cluster = await call.cluster()
    network = await _find(cluster, reference, predefined=True)
    if network is None and call.host.engine is not None:
        with contextlib.suppress(HttpError, UnavailableError):
            local = await call.host.engine.fetch("GET", f"/networks/{quote(reference, safe='')}")
            if isinstance(local, dict) and local["Name"] in _BUILT_IN:
                network = await _find(cluster, local["Name"], predefined=True)
    if network is None:
        raise NotFoundError("network", reference)
    return network


async def create(call: Call) -> Response:
    body = await call.request.json()
    values = lowercase_keys(body)
    is_swarm_scoped = (
        values.get("driver") == OVERLAY or values.get("scope") == "swarm" or values.get("ingress")
    )
    if (not is_swarm_scoped or values.get("configonly")) and call.host.engine is not None:
        status, result = await call.host.engine.request("POST", "/networks/create", body)
        return json_response(result, status)
    cluster = await call.cluster()
    spec = read_network(body, call.warnings)
    spec.driver_config.name = spec.driver_config.name or OVERLAY
    name = spec.annotations.name
    if await cluster.list("network", names=[name]):
        raise HttpError(409, f"network with name {name} already exists")
    if not any(map(overlay_drivers, await cluster.reported_nodes())):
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
        if network := await _find(cluster, call.params["id"]):
            await cluster.call("RemoveNetwork", api.RemoveNetworkRequest(network_id=network.id))
            return Response(status=204)
    if call.host.engine is None:
        raise NotFoundError("network", call.params["id"])
    return await call.host.engine.proxy(call.request)


async def prune(call: Call) -> Response:
    """Remove unused networks from both the cluster and the engine."""
    filters = queries.parse_filters(call.request.query, ("label", "label!", "until"))
    cutoffs = [parse_nanoseconds(value, "until") for value in filters.get("until", ())]
    deleted: list[str] = []
    if call.host.is_manager():
        cluster = await call.cluster()
        networks = await cluster.list(
            "network", labels=queries.parse_labels(filters.get("label", ()))
        )
        candidates = [network for network in networks if _may_prune(network, filters, cutoffs)]
        deleted += [
            network.spec.annotations.name
            for network in candidates
            if await _try_remove(cluster, network)
        ]
    if call.host.engine is not None:
        listed = await call.host.engine.fetch("GET", "/networks")
        bridges = {network["Name"] for network in listed or () if is_bridge(network)}
        # The agent removes its own networks. The engine cannot combine two exclusions, though.
        query = urlencode({"filters": json.dumps({"label!": [OWNER_LABEL], **filters})})
        result = await call.host.engine.fetch("POST", f"/networks/prune?{query}") or {}
        deleted += [name for name in result.get("NetworksDeleted") or () if name not in bridges]
    return json_response({"NetworksDeleted": deleted or None})


def _may_prune(network: api.Network, filters: queries.Filters, cutoffs: list[int]) -> bool:
    if is_ingress(network) or is_predefined(network):
        return False
    if "label!" in filters and queries.has_labels(
        network.spec.annotations.labels, filters["label!"]
    ):
        return False
    return all(network.meta.created_at.ToNanoseconds() <= cutoff for cutoff in cutoffs)


async def _try_remove(cluster: Cluster, network: api.Network) -> bool:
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
