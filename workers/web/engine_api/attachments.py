"""Connect standalone containers to attachable overlay networks.

For each network, a manager creates an attachment task with an address, and the agent sets up the
engine's bridge network. The client's request is then rewritten to use that bridge and address. The
agent ends the task once the container is removed or disconnected.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from dataclasses import replace
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import quote

from grpc import aio

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.resource_pb2_grpc import ResourceAllocatorStub
from swarmd.common import logs
from swarmd.common.clock import SystemClock
from swarmd.common.concurrency import time_limit
from swarmd.errors import NotFoundError, SwarmError, UnavailableError
from swarmd.features.docker_json.tables import JsonObject
from swarmd.rpc.errors import from_rpc_error
from swarmd.state import engine_bridges
from swarmd.state.dns_clients import DOCKER_RESOLVER, DnsClients
from swarmd.state.dns_scope import dns_client_for
from swarmd.state.engine_bridges import attachment_address, bridge_name
from swarmd.state.state_dir import StateDir
from workers.web.engine_api import local_tasks, passthrough, shadowed_names
from workers.web.engine_api.engine import EngineClient
from workers.web.engine_api.overlays import SHORT_ID_LENGTH, Overlays
from workers.web.host import Host
from workers.web.http.messages import HandlerResult, HttpError, Response, json_response
from workers.web.http.routes import Call, Route

log = logs.get_logger(__name__)
_TIMEOUT: Final = 20.0
_RELEASE_SECONDS: Final = 5.0  # for the address of a container that was just removed
_RETRY_SECONDS: Final = 0.25
_BUILT_IN_MODES: Final = ("", "default", "bridge", "host", "none")


async def create_container(call: Call) -> HandlerResult:
    if (engine := call.host.engine) is None:
        return await passthrough.forward(call)
    body = await call.request.json()
    config = _object(body, "HostConfig")
    requested = _object(_object(body, "NetworkingConfig"), "EndpointsConfig")
    mode = str(config.get("NetworkMode") or "")
    names = [call.request.query.get("name", "").removeprefix("/"), body.get("Hostname")]
    async with _attaching(call.host) as attacher:
        for reference in dict.fromkeys([*requested, mode]):
            network = Overlays(attacher.tasks).find(reference)  # the mode may be an endpoint's ID
            if network is None:
                if await _is_local(engine, reference):
                    continue
                endpoint = _object(requested, reference)
                if (network := await attacher.attach(reference, endpoint, names)) is None:
                    continue
                requested[bridge_name(network)] = endpoint
            requested.pop(reference, None)
            if reference == mode:
                config["NetworkMode"] = bridge_name(network)
            body |= {"HostConfig": config, "NetworkingConfig": {"EndpointsConfig": requested}}
        if attacher.tasks:  # The node comes first, and forwards to the other servers.
            node = await _gateway(engine, attacher.tasks[0].networks[0].network)
            listed = _list(config, "Dns")
            config["Dns"] = [
                node,
                *(item for item in listed if item not in (node, DOCKER_RESOLVER)),
            ]
        status, result = await engine.exchange(call.request, body)
        if status == HTTPStatus.CREATED and attacher.tasks:
            await attacher.commit(result["Id"])
            await _update_dns_scope(call.host, await _inspect(engine, result["Id"]))
    return json_response(result, status)


async def connect(call: Call) -> HandlerResult:
    engine, reference = call.host.engine, call.params["id"]
    if engine is None or await _is_local(engine, reference):
        return await passthrough.forward(call)
    body = await call.request.json()
    container, endpoint = (
        await _inspect(engine, body.get("Container")),
        _object(body, "EndpointConfig"),
    )
    name = container["Name"].removeprefix("/")
    known = (await Overlays.load(call.host)).find(reference)
    if known and engine_bridges.configured_address(container, bridge_name(known)):
        raise HttpError(403, f"endpoint with name {name} already exists in network {reference}")
    async with _attaching(call.host) as attacher:
        names = [name, container["Config"]["Hostname"]]
        network = await attacher.attach(reference, endpoint, names, container["Id"])
        target = quote(bridge_name(network) if network else reference, safe="")
        await engine.fetch(
            "POST", f"/networks/{target}/connect", body | {"EndpointConfig": endpoint}
        )
        await attacher.commit(container["Id"])
    await _update_dns_scope(call.host, await _inspect(engine, container["Id"]))
    if network and not container["HostConfig"].get("Dns"):
        call.warnings.append(
            f"{name} cannot resolve service names, because a container's DNS servers are fixed:"
            f" create it with --network {reference}"
        )
    return Response()


async def disconnect(call: Call) -> HandlerResult:
    engine, reference = call.host.engine, call.params["id"]
    network = (await Overlays.load(call.host)).find(reference)
    if engine is None or network is None or await _is_local(engine, reference):
        return await passthrough.forward(call)
    body = await call.request.json()
    await engine.fetch("POST", f"/networks/{quote(bridge_name(network))}/disconnect", body)
    with contextlib.suppress(HttpError):  # a forced disconnect accepts a removed container
        await _update_dns_scope(call.host, await _inspect(engine, body.get("Container")))
    return Response()


class _Attacher:
    """The attachment tasks that one request creates."""

    def __init__(self, host: Host) -> None:
        self._host = host
        self._uncommitted: list[str] = []
        self.tasks: list[api.Task] = []

    async def attach(
        self, reference: str, endpoint: JsonObject, names: list[Any], container_id: str = ""
    ) -> api.Network | None:
        """Allocate an address and store it in `endpoint`. Return None for an unknown network."""
        ipam, aliases = _object(endpoint, "IPAMConfig"), _list(endpoint, "Aliases")
        config = api.NetworkAttachmentConfig(
            target=reference,
            aliases=[str(name) for name in (*names, *aliases) if name],
            addresses=[str(ipam["IPv4Address"])] if ipam.get("IPv4Address") else [],
        )
        try:
            task_id = await self._allocate(
                api.AttachNetworkRequest(config=config, container_id=container_id)
            )
        except NotFoundError:
            return None
        self._uncommitted.append(task_id)
        task = await self._wait_running(task_id, reference)
        await _wait_for_dns(self._host)
        self.tasks.append(task)
        endpoint.pop("NetworkID", None)
        endpoint["IPAMConfig"] = ipam | {"IPv4Address": attachment_address(task)}
        network, state_dir = task.networks[0].network, StateDir(self._host.config.state_dir)
        if links := await asyncio.to_thread(shadowed_names.links, state_dir, network.id):
            own = [link for link in _list(endpoint, "Links") if link not in links]
            endpoint["Links"] = [*links, *own]
        return network

    async def commit(self, container_id: str) -> None:
        """Hand the attachments over to the agent."""
        self._uncommitted.clear()
        directory = StateDir(self._host.config.state_dir).tasks
        for task in self.tasks:
            await asyncio.to_thread(
                engine_bridges.record_container, directory / task.id, container_id
            )

    async def roll_back(self) -> None:
        for task_id in self._uncommitted:
            try:
                await self._call("DetachNetwork", api.DetachNetworkRequest(attachment_id=task_id))
            except SwarmError as error:  # the agent releases it after a timeout
                log.info("failed to release a network attachment", extra=logs.fields(reason=error))

    async def _allocate(self, request: api.AttachNetworkRequest) -> str:
        loop = asyncio.get_running_loop()
        deadline = loop.time() + _RELEASE_SECONDS
        while True:
            try:
                return str((await self._call("AttachNetwork", request)).attachment_id)
            except SwarmError as error:
                if "already in use" not in str(error) or loop.time() > deadline:
                    raise
            await asyncio.sleep(_RETRY_SECONDS)

    async def _wait_running(self, task_id: str, reference: str) -> api.Task:
        task = api.Task()
        with contextlib.suppress(TimeoutError):
            async with time_limit(_TIMEOUT):
                async for snapshot in local_tasks.follow(self._host):
                    task = next((other for other in snapshot if other.id == task_id), task)
                    if task.status.state >= api.TaskState.RUNNING:
                        break
        if not tasks.is_running(task):
            reason = task.status.err or "timed out; check that this node is ready and active"
            raise UnavailableError(f"cannot attach to network {reference}: {reason}")
        return task

    async def _call(self, method: str, request: Any) -> Any:
        """Call the agent's manager with this node's certificate, which also works on a worker."""
        from workers.common.dialer import Dialer  # noqa: PLC0415  loads cryptography

        if not (address := _process(self._host, "agent").get("facts", {}).get("manager")):
            raise UnavailableError("cannot look up swarm networks: no manager is reachable")
        config = self._host.config
        dialer = Dialer(StateDir(config.state_dir), SystemClock(), config.listen_control_api)
        try:
            async with dialer.dial(address) as channel:
                return await getattr(ResourceAllocatorStub(channel), method)(
                    request, timeout=_TIMEOUT
                )
        except aio.AioRpcError as error:
            raise from_rpc_error(error) from error


@contextlib.asynccontextmanager
async def _attaching(host: Host) -> AsyncIterator[_Attacher]:
    """Release the attachments that the block does not commit."""
    attacher = _Attacher(host)
    try:
        yield attacher
    finally:
        await attacher.roll_back()


def _process(host: Host, name: str) -> JsonObject:
    """Return the status of one of the node's subprocesses, or {} if it is not started."""
    return next((item for item in host.report().get("processes", ()) if item["name"] == name), {})


async def _wait_for_dns(host: Host) -> None:
    """Wait for the DNS server, which starts on demand, so that the first lookup succeeds."""
    with contextlib.suppress(TimeoutError):
        async with time_limit(_TIMEOUT):
            while _process(host, "names").get("state") != "RUNNING":  # noqa: ASYNC110  polls a file
                await asyncio.sleep(_RETRY_SECONDS)


def _object(parent: JsonObject, name: str) -> JsonObject:
    value = parent.get(name) or {}
    if not isinstance(value, dict):
        raise HttpError(400, f"invalid {name}: must be an object")
    return value


def _list(parent: JsonObject, name: str) -> list[Any]:
    value = parent.get(name) or []
    if not isinstance(value, list):
        raise HttpError(400, f"invalid {name}: must be a list")
    return value


async def _inspect(engine: EngineClient, container: object) -> JsonObject:
    if not container or not isinstance(container, str):
        raise HttpError(400, "invalid Container: must be a name or an ID")
    return dict(await engine.fetch("GET", f"/containers/{quote(container, safe='')}/json"))


async def _is_local(engine: EngineClient, reference: str) -> bool:
    """Return whether the engine handles this network. A name like "db" is not an ID prefix."""
    if reference in _BUILT_IN_MODES or reference.startswith("container:"):
        return True
    status, network = await engine.request("GET", f"/networks/{quote(reference, safe='')}")
    return status == HTTPStatus.OK and (
        network["Name"] == reference or len(reference) >= SHORT_ID_LENGTH
    )


async def _gateway(engine: EngineClient, network: api.Network) -> str:
    """Return this node's address on the network, where it serves DNS."""
    bridge = await engine.fetch("GET", f"/networks/{quote(bridge_name(network))}")
    return str(bridge["IPAM"]["Config"][0]["Gateway"])


async def _update_dns_scope(host: Host, container: JsonObject) -> None:
    """Let a container resolve names on all of its networks, whichever address it queries from."""
    state_dir = StateDir(host.config.state_dir)
    attached = [
        task
        for task in await local_tasks.read(host)
        if task.spec.HasField("attachment")
        and tasks.is_running(task)
        and attachment_address(task)
        == engine_bridges.configured_address(container, bridge_name(task.networks[0].network))
    ]
    combined = api.Task(networks=[task.networks[0] for task in attached])
    if client := dns_client_for(combined):
        names = (container["Name"].removeprefix("/").lower(), container["Id"][:SHORT_ID_LENGTH])
        client = replace(client, servers=container["HostConfig"].get("Dns") or (), names=names)
        for task in attached:
            DnsClients(state_dir).register(state_dir.tasks / task.id, client, ())


ROUTES: Final = (
    Route("POST", "/containers/create", create_container),
    Route("POST", "/networks/{id}/connect", connect),
    Route("POST", "/networks/{id}/disconnect", disconnect),
)
