"""The /secrets and /configs endpoints, which share their handlers."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, Final

from swarmd import api
from swarmd.features.docker_json import payloads
from swarmd.features.docker_json.tables import Table, to_json
from workers.web.engine_api import queries
from workers.web.http.messages import Response, json_response
from workers.web.http.routes import Call, Route


@dataclass(frozen=True, slots=True)
class PayloadHandlers:
    """The handlers for either secrets or configs."""

    kind: str
    table: Table
    read: Callable[[Any, list[str]], Any]
    filters: Sequence[str]

    async def list_objects(self, call: Call) -> Response:
        """List objects. As in Docker, name and ID filters are combined with OR."""
        filters = queries.parse_filters(call.request.query, self.filters)
        cluster = await call.cluster()
        labels = queries.parse_labels(filters.get("label", ()))
        selectors = [
            {field: filters[name]}
            for name, field in (
                ("name", "name_prefixes"),
                ("names", "names"),
                ("id", "id_prefixes"),
            )
            if name in filters
        ]
        matches = {
            payload.id: payload
            for selector in selectors or [{}]
            for payload in await cluster.list(self.kind, labels=labels, **selector)
        }
        return json_response([to_json(self.table, payload) for payload in matches.values()])

    async def inspect(self, call: Call) -> Response:
        payload = await (await call.cluster()).find(self.kind, call.params["id"])
        return json_response(to_json(self.table, payload))

    async def create(self, call: Call) -> Response:
        spec = self.read(await call.request.json(), call.warnings)
        reply = await (await call.cluster()).call(*self._build_request("Create", spec=spec))
        return json_response({"ID": getattr(reply, self.kind).id}, 201)

    async def update(self, call: Call) -> Response:
        body = await call.request.json()
        version = api.Version(index=queries.parse_version(call.request.query, self.kind))
        spec = self.read(body, call.warnings)
        cluster = await call.cluster()
        payload = await cluster.find(self.kind, call.params["id"])
        identity = {f"{self.kind}_id": payload.id, f"{self.kind}_version": version}
        await cluster.call(*self._build_request("Update", spec=spec, **identity))
        return Response()

    async def remove(self, call: Call) -> Response:
        cluster = await call.cluster()
        payload = await cluster.find(self.kind, call.params["id"])
        await cluster.call(*self._build_request("Remove", **{f"{self.kind}_id": payload.id}))
        return Response(status=204)

    def _build_request(self, verb: str, **fields: Any) -> tuple[str, Any]:
        method = verb + self.kind.capitalize()
        return method, getattr(api, f"{method}Request")(**fields)

    @property
    def routes(self) -> Sequence[Route]:
        path = f"/{self.kind}s"
        return (
            Route("GET", path, self.list_objects),
            Route("GET", f"{path}/{{id}}", self.inspect),
            Route("POST", f"{path}/create", self.create),
            Route("POST", f"{path}/{{id}}/update", self.update),
            Route("DELETE", f"{path}/{{id}}", self.remove),
        )


_SECRETS: Final = PayloadHandlers(
    "secret", payloads.SECRET, payloads.read_secret, ("name", "names", "id", "label")
)
_CONFIGS: Final = PayloadHandlers(
    "config", payloads.CONFIG, payloads.read_config, ("name", "id", "label")
)
ROUTES: Final = (*_SECRETS.routes, *_CONFIGS.routes)
