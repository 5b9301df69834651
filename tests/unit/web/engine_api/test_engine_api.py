"""Engine API versioning, routing and error responses."""

import json

import pytest
from grpc import StatusCode, aio

from swarmd.config import NodeConfig
from swarmd.errors import AlreadyExistsError, UnavailableError
from workers.web.engine_api import app
from workers.web.engine_api.app import EngineApi, split_version
from workers.web.host import Host
from workers.web.http.messages import HttpError, Request, Response, json_response
from workers.web.http.routes import MAX_VERSION, Route, Router


async def _stream(*parts):
    for part in parts:
        yield part


@pytest.fixture
def send(tmp_path, monkeypatch):
    """Return a function that sends a request to an API with a single handler."""

    async def send(handler, path="/things/x", body=(), method="GET", **headers):
        routes = (Route(method, "/things/{name}", handler),)
        monkeypatch.setattr(app.system, "ROUTES", routes)
        api = EngineApi(Host(NodeConfig(state_dir=tmp_path, listen_control_api=tmp_path / "s")))
        headers = {name.replace("_", "-"): text for name, text in headers.items()}
        return await api(Request(method=method, path=path, body=_stream(*body), headers=headers))

    return send


def failing_handler(error):
    async def handler(_):
        raise error

    return handler


@pytest.mark.parametrize(
    ("path", "expected"),
    [
        ("/v1.41/services", ((1, 41), "/services")),
        ("/v1.24/_ping", ((1, 24), "/_ping")),
        ("/services", (MAX_VERSION, "/services")),
        ("/version", (MAX_VERSION, "/version")),
    ],
)
def test_version_prefix_is_optional(path, expected):
    assert expected == split_version(path)


@pytest.mark.parametrize(
    ("path", "message"),
    [
        (
            "/v1.9/info",
            (
                "client version 1.9 is too old. Minimum supported API version is 1.24, please"
                " upgrade your client to a newer version"
            ),
        ),
        ("/v1.99/info", "client version 1.99 is too new. Maximum supported API version is 1.52"),
        ("/v2/info", "client version 2.0 is too new. Maximum supported API version is 1.52"),
    ],
)
def test_unsupported_version_gets_docker_error(path, message):
    with pytest.raises(HttpError) as error:
        split_version(path)
    assert (400, message) == (error.value.status, str(error.value))


async def test_handler_gets_path_parameters_and_response_has_docker_headers(send):
    async def handler(call):
        return json_response([call.params["name"], call.version])

    response = await send(handler, "/v1.30/things/a%2Fb")
    assert ["a/b", [1, 30]] == json.loads(response.body)
    assert ("1.52", "linux") == (response.headers["Api-Version"], response.headers["Ostype"])


@pytest.mark.parametrize(
    ("error", "status", "message"),
    [
        (HttpError(418, "a teapot"), 418, "a teapot"),
        (AlreadyExistsError("already exists"), 409, "already exists"),
        (UnavailableError("not now"), 503, "not now"),
        (
            aio.AioRpcError(StatusCode.INVALID_ARGUMENT, aio.Metadata(), aio.Metadata(), "no name"),
            400,
            "rpc error: code = InvalidArgument desc = no name",
        ),
        (KeyError("x"), 500, "internal error: KeyError: 'x'"),
    ],
)
async def test_exception_becomes_docker_error_response(send, error, status, message):
    response = await send(failing_handler(error))
    assert (status, "application/json") == (response.status, response.headers["Content-Type"])
    assert {"message": message} == json.loads(response.body)


async def test_unknown_path_or_method_returns_404(send):
    for method, path in (("GET", "/nothing"), ("GET", "/v1.41/things/x/y"), ("PUT", "/")):
        response = await send(failing_handler(AssertionError()), path, method=method)
        assert (404, b'{"message":"page not found"}\n') == (response.status, response.body)


@pytest.mark.parametrize(
    ("body", "kind", "status", "message"),
    [
        ([b"{]"], "application/json", 400, "invalid JSON: "),
        ([b"[" * 200_000], "application/json", 400, "invalid JSON: "),
        ([b"\xff"], "application/json", 400, "invalid JSON: "),
        ([b"{}"], "text/plain", 400, "unsupported Content-Type header (text/plain): must be"),
        ([b"x" * (1 << 20)] * 5, "application/json", 413, "request body exceeds"),
    ],
)
async def test_invalid_json_body_is_rejected(send, body, kind, status, message):
    async def handler(call):
        return json_response(await call.request.json())

    response = await send(handler, body=body, content_type=kind)
    assert status == response.status
    assert json.loads(response.body)["message"].startswith(message)


@pytest.mark.parametrize("body", [[], [b" \n"], [b"{", b"}"]])
async def test_empty_body_is_parsed_as_empty_object(send, body):
    async def handler(call):
        return json_response(await call.request.json())

    assert b"{}\n" == (await send(handler, body=body)).body


def test_literal_segment_takes_precedence_over_parameter():
    async def by_id(_):
        return Response()

    async def create(_):
        return Response()

    general, literal = Route("GET", "/x/{id}", by_id), Route("GET", "/x/create", create)
    routes = Router([general, literal])
    assert (literal, {}) == routes.find("GET", "/x/create")
    assert (general, {"id": "created"}) == routes.find("HEAD", "/x/created/")
    assert None is routes.find("POST", "/x/create")
