"""Versions, paths and errors, as Docker's clients know them."""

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


async def _bytes(*parts):
    for part in parts:
        yield part


@pytest.fixture
def ask(tmp_path, monkeypatch):
    """Asks an API with this one handler."""

    async def ask(handler, path="/things/x", body=(), method="GET", **headers):
        routes = (Route(method, "/things/{name}", handler),)
        monkeypatch.setattr(app.system, "ROUTES", routes)
        api = EngineApi(Host(NodeConfig(state_dir=tmp_path, listen_control_api=tmp_path / "s")))
        headers = {name.replace("_", "-"): text for name, text in headers.items()}
        return await api(Request(method=method, path=path, body=_bytes(*body), headers=headers))

    return ask


def refusal(error):
    async def handler(_):
        raise error

    return handler


@pytest.mark.parametrize(
    ("path", "found"),
    [
        ("/v1.41/services", ((1, 41), "/services")),
        ("/v1.24/_ping", ((1, 24), "/_ping")),
        ("/services", (MAX_VERSION, "/services")),
        ("/version", (MAX_VERSION, "/version")),
    ],
)
def test_a_path_may_begin_with_a_version(path, found):
    assert found == split_version(path)


@pytest.mark.parametrize(
    ("path", "sentence"),
    [
        (
            "/v1.9/info",
            (
                "client version 1.9 is too old. Minimum supported API version is 1.24, please"
                " upgrade your client to a newer version"
            ),
        ),
        ("/v1.99/info", "client version 1.99 is too new. Maximum supported API version is 1.51"),
        ("/v2/info", "client version 2.0 is too new. Maximum supported API version is 1.51"),
    ],
)
def test_a_version_that_is_not_served_is_refused_in_dockers_words(path, sentence):
    with pytest.raises(HttpError) as refused:
        split_version(path)
    assert (400, sentence) == (refused.value.status, str(refused.value))


async def test_a_handler_gets_what_its_path_names_and_every_answer_has_dockers_headers(ask):
    async def handler(call):
        return json_response([call.names["name"], call.version])

    answer = await ask(handler, "/v1.30/things/a%2Fb")
    assert ["a/b", [1, 30]] == json.loads(answer.body)
    assert ("1.51", "linux") == (answer.headers["Api-Version"], answer.headers["Ostype"])


@pytest.mark.parametrize(
    ("error", "status", "sentence"),
    [
        (HttpError(418, "a teapot"), 418, "a teapot"),
        (AlreadyExistsError("it is there"), 409, "it is there"),
        (UnavailableError("not now"), 503, "not now"),
        (
            aio.AioRpcError(StatusCode.INVALID_ARGUMENT, aio.Metadata(), aio.Metadata(), "no name"),
            400,
            "rpc error: code = InvalidArgument desc = no name",
        ),
        (KeyError("x"), 500, "internal error: KeyError: 'x'"),
    ],
)
async def test_what_a_handler_raises_is_said_in_dockers_shape(ask, error, status, sentence):
    answer = await ask(refusal(error))
    assert (status, "application/json") == (answer.status, answer.headers["Content-Type"])
    assert {"message": sentence} == json.loads(answer.body)


async def test_an_unknown_path_or_method_is_not_found(ask):
    for method, path in (("GET", "/nothing"), ("GET", "/v1.41/things/x/y"), ("PUT", "/")):
        answer = await ask(refusal(AssertionError()), path, method=method)
        assert (404, b'{"message":"page not found"}\n') == (answer.status, answer.body)


@pytest.mark.parametrize(
    ("body", "kind", "status", "sentence"),
    [
        ([b"{]"], "application/json", 400, "invalid JSON: "),
        ([b"[" * 200_000], "application/json", 400, "invalid JSON: "),
        ([b"\xff"], "application/json", 400, "invalid JSON: "),
        ([b"{}"], "text/plain", 400, "unsupported Content-Type header (text/plain): must be"),
        ([b"x" * (1 << 20)] * 5, "application/json", 413, "the request's body is longer than"),
    ],
)
async def test_a_body_that_is_no_json_is_refused(ask, body, kind, status, sentence):
    async def handler(call):
        return json_response(await call.request.json())

    answer = await ask(handler, body=body, content_type=kind)
    assert status == answer.status
    assert json.loads(answer.body)["message"].startswith(sentence)


@pytest.mark.parametrize("body", [[], [b" \n"], [b"{", b"}"]])
async def test_an_empty_body_is_an_empty_object(ask, body):
    async def handler(call):
        return json_response(await call.request.json())

    assert b"{}\n" == (await ask(handler, body=body)).body


def test_the_route_with_more_fixed_words_answers():
    async def one(_):
        return Response()

    async def other(_):
        return Response()

    routes = Router([Route("GET", "/x/{id}", one), Route("GET", "/x/create", other)])
    assert (other, {}) == routes.find("GET", "/x/create")
    assert (one, {"id": "created"}) == routes.find("HEAD", "/x/created/")
    assert None is routes.find("POST", "/x/create")
