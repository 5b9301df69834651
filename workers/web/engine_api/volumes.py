"""/volumes: the cluster's, and beside them those of this host's own engine."""

from typing import Any, Final

from swarmd import api
from swarmd.docker_json.tables import lowercase_keys, to_json
from swarmd.docker_json.volumes import VOLUME, read_volume, update_volume
from swarmd.errors import NotFoundError
from workers.web.engine_api import queries
from workers.web.http.messages import HandlerResult, HttpError, Response, json_response
from workers.web.http.routes import Call, Route

_SINCE: Final = 42


async def list_volumes(call: Call) -> Response:
    wanted = queries.parse_filters(call.request.query, ("name", "driver", "label", "dangling"))
    dangling = queries.boolean_filter(wanted, "dangling")
    found: dict[str, Any] = {"Volumes": [], "Warnings": None}
    if call.host.engine is not None:
        answer = await call.host.engine.fetch("GET", f"/volumes{call.request.query_suffix}")
        found |= answer or {}
    if call.minor >= _SINCE and call.host.is_manager():
        ours = await (await call.cluster()).list("volume")
        ours = [volume for volume in ours if _matches(volume, wanted, dangling)]
        found["Volumes"] = [*(to_json(VOLUME, one) for one in ours), *(found["Volumes"] or ())]
    return json_response(found)


def _matches(volume: api.Volume, wanted: queries.Filters, dangling: bool | None) -> bool:
    spec = volume.spec
    return queries.matches(
        wanted,
        spec.annotations.labels,
        {
            "name": lambda value: queries.search(value, spec.annotations.name),
            "driver": lambda value: value == spec.driver.name,
            "dangling": lambda _: dangling != bool(volume.publish_status),
        },
    )


async def _find(call: Call) -> Any:
    """The cluster's volume of that name, or None."""
    if call.host.is_manager():
        try:
            return await (await call.cluster()).find("volume", call.params["name"])
        except NotFoundError:
            pass
    return None


async def inspect(call: Call) -> HandlerResult:
    if found := await _find(call):
        return json_response(to_json(VOLUME, found))
    if call.host.engine is None:
        raise HttpError(404, f"get {call.params['name']}: no such volume")
    return await call.host.engine.proxy(call.request)


async def create(call: Call) -> Response:
    body = await call.request.json()
    if lowercase_keys(body).get("clustervolumespec") is None:
        if call.host.engine is None:
            raise HttpError(501, "this node has no Docker Engine that could make a volume")
        status, answer = await call.host.engine.request("POST", "/volumes/create", body)
        return json_response(answer, status)
    spec = read_volume(body, call.warnings)
    reply = await (await call.cluster()).call("CreateVolume", api.CreateVolumeRequest(spec=spec))
    return json_response(to_json(VOLUME, reply.volume), 201)


async def update(call: Call) -> Response:
    """All that may change is whether tasks can have it."""
    body, version = await call.request.json(), queries.parse_version(call.request.query, "volume")
    cluster = await call.cluster()
    found = await cluster.find("volume", call.params["name"])
    update_volume(found.spec, body, call.warnings)
    known = api.Version(index=version)
    await cluster.call(
        "UpdateVolume",
        api.UpdateVolumeRequest(volume_id=found.id, volume_version=known, spec=found.spec),
    )
    return Response()


async def remove(call: Call) -> HandlerResult:
    force = queries.is_set(call.request.query, "force")
    if found := await _find(call):
        request = api.RemoveVolumeRequest(volume_id=found.id, force=force)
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
