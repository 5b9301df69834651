"""The /volumes endpoints, which combine cluster volumes with those of the local Docker Engine."""

from typing import Any, Final

from swarmd import api
from swarmd.errors import NotFoundError
from swarmd.features.docker_json.tables import lowercase_keys, to_json
from swarmd.features.docker_json.volumes import VOLUME, read_volume, update_volume
from workers.web.engine_api import queries
from workers.web.http.messages import HandlerResult, HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_CLUSTER_VOLUMES_SINCE: Final = 42


async def list_volumes(call: Call) -> Response:
    filters = queries.parse_filters(call.request.query, ("name", "driver", "label", "dangling"))
    dangling = queries.boolean_filter(filters, "dangling")
    result: dict[str, Any] = {"Volumes": [], "Warnings": None}
    if call.host.engine is not None:
        engine_result = await call.host.engine.fetch("GET", f"/volumes{call.request.query_suffix}")
        result |= engine_result or {}
    if call.minor >= _CLUSTER_VOLUMES_SINCE and call.host.is_manager():
        volumes = await (await call.cluster()).list("volume")
        volumes = [volume for volume in volumes if _matches(volume, filters, dangling)]
        result["Volumes"] = [
            *(to_json(VOLUME, volume) for volume in volumes),
            *(result["Volumes"] or ()),
        ]
    return json_response(result)


def _matches(volume: api.Volume, filters: queries.Filters, dangling: bool | None) -> bool:
    spec = volume.spec
    return queries.matches(
        filters,
        spec.annotations.labels,
        {
            "name": lambda value: queries.search(value, spec.annotations.name),
            "driver": lambda value: value == spec.driver.name,
            "dangling": lambda _: dangling != bool(volume.publish_status),
        },
    )


async def _find(call: Call) -> Any:
    """Return the cluster volume that the request refers to, or None."""
    if call.host.is_manager():
        try:
            return await (await call.cluster()).find("volume", call.params["name"])
        except NotFoundError:
            pass
    return None


async def inspect(call: Call) -> HandlerResult:
    if volume := await _find(call):
        return json_response(to_json(VOLUME, volume))
    if call.host.engine is None:
        raise HttpError(404, f"get {call.params['name']}: no such volume")
    return await call.host.engine.proxy(call.request)


async def create(call: Call) -> Response:
    body = await call.request.json()
    if lowercase_keys(body).get("clustervolumespec") is None:
        if call.host.engine is None:
            raise HttpError(501, "cannot create a local volume: this node has no Docker Engine")
        status, engine_result = await call.host.engine.request("POST", "/volumes/create", body)
        return json_response(engine_result, status)
    spec = read_volume(body, call.warnings)
    reply = await (await call.cluster()).call("CreateVolume", api.CreateVolumeRequest(spec=spec))
    return json_response(to_json(VOLUME, reply.volume), 201)


async def update(call: Call) -> Response:
    """Update a cluster volume. Only its availability can be changed."""
    body, version = await call.request.json(), queries.parse_version(call.request.query, "volume")
    cluster = await call.cluster()
    volume = await cluster.find("volume", call.params["name"])
    update_volume(volume.spec, body, call.warnings)
    base_version = api.Version(index=version)
    await cluster.call(
        "UpdateVolume",
        api.UpdateVolumeRequest(volume_id=volume.id, volume_version=base_version, spec=volume.spec),
    )
    return Response()


async def remove(call: Call) -> HandlerResult:
    force = queries.is_set(call.request.query, "force")
    if volume := await _find(call):
        request = api.RemoveVolumeRequest(volume_id=volume.id, force=force)
        await (await call.cluster()).call("RemoveVolume", request)
        return Response(status=204)
    if call.host.engine is None:
        if force:
            return Response(status=204)
        raise HttpError(404, f"get {call.params['name']}: no such volume")
    return await call.host.engine.proxy(call.request)


ROUTES: Final = (
    Route("GET", "/volumes", list_volumes),
    Route("GET", "/volumes/{name}", inspect),
    Route("POST", "/volumes/create", create),
    Route("PUT", "/volumes/{name}", update),
    Route("DELETE", "/volumes/{name}", remove),
)
