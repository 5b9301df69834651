"""HTTP/1.1 connection handling: keep-alive, streaming, hijacking, timeouts and invalid requests."""

import asyncio
import json

import pytest

from workers.web.http.connection import MAX_HEAD_BYTES
from workers.web.http.limits import RESPONSE_BYTES, ListenerBudgets
from workers.web.http.messages import Hijack, HttpError, Response, error_response, json_response

pytestmark = pytest.mark.timeout(600)


async def echo(request):
    return json_response(
        {
            "path": request.path,
            "query": dict(request.query),
            "caller": request.caller,
            "body": (await request.read()).decode(),
        }
    )


async def test_keep_alive(client):
    async with client(echo) as docker:
        for text in ("one", "two"):
            status, headers, body = await docker.request("POST", f"/x%2Fy?a={text}&a=&b", text)
            assert (200, "application/json") == (status, headers["content-type"])
            expected = {"path": "/x%2Fy", "query": {"a": text, "b": ""}, "body": text}
            assert expected | {"caller": "user anna"} == json.loads(body)
        assert [True, False, True, False, True] == docker.idle


async def test_expect_100_continue(client):
    async with client(echo) as docker:
        await docker.send("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n")
        await docker.send("Expect: 100-continue\r\n\r\n")
        assert 100 == (await docker.read_response())[0]
        await docker.send("hi")
        assert b'"body":"hi"' in (await docker.read_response())[2]


async def test_head_response_has_headers_but_no_body(client):
    async with client(echo) as docker:
        _, headers, _ = await docker.request("HEAD", "/")
        assert int(headers["content-length"]) > 0
        assert 200 == (await docker.request("GET", "/"))[0]


async def test_stream_is_chunked_and_closed_on_disconnect(client):
    closed = asyncio.Event()

    async def chunks():
        try:
            yield b"first"
            await asyncio.Event().wait()
        finally:
            closed.set()

    async def follow(_):
        return Response(body=chunks())

    async with client(follow) as docker:
        await docker.send("GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert "chunked" == (await docker.read_response())[1]["transfer-encoding"]
        assert b"5\r\nfirst\r\n" == await docker.reader.readexactly(10)
        docker.writer.close()
        await closed.wait()


async def test_hijacked_connection_receives_buffered_bytes(client):
    async def echo_upper(stream):
        while data := await stream.read():
            await stream.write(data.upper())
        await stream.write(b"the end")
        stream.write_eof()

    async def attach(_):
        return Hijack(echo_upper)

    async with client(attach) as docker:
        await docker.send("POST /attach HTTP/1.1\r\nHost: x\r\nUpgrade: tcp\r\n\r\nearly ")
        await docker.send("late ")
        docker.writer.write_eof()
        assert b"EARLY LATE the end" == await docker.reader.read(-1)


@pytest.mark.parametrize(
    ("sent", "status"),
    [
        ("no request\r\n\r\n", 400),
        ("GET / HTTP/1.1\r\n\r\n", 400),  # without a host
        ("GET / HTTP/1.1\r\nHost: x\r\nContent-Length: many\r\n\r\n", 400),
        (f"GET /{'x' * MAX_HEAD_BYTES}", 431),
    ],
)
async def test_malformed_request_gets_error_message(client, sent, status):
    async with client(echo) as docker:
        response = asyncio.create_task(docker.read_response())
        await docker.send(sent)
        actual, _, body = await response
        assert status == actual
        assert body.startswith(b'{"message":"not an HTTP request: ')


async def test_unread_request_body_does_not_block_response(client):
    async def refuse(_):
        return json_response({}, 404)

    async with client(refuse) as docker:
        assert 404 == (await docker.request("POST", "/", "x" * 300_000))[0]
        assert 404 == (await docker.request("POST", "/"))[0]


async def test_malformed_chunk_returns_400(client):
    async def read(request):
        try:
            return Response(body=await request.read())
        except HttpError as error:
            return error_response(error.status, str(error))

    async with client(read) as docker:
        await docker.send(
            "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nno\r\n\r\n"
        )
        status, _, body = await docker.read_response()
        assert (400, True) == (status, b"malformed request body" in body)


@pytest.mark.parametrize(
    ("target", "path"), [("http://a/_ping?x=1", "/_ping"), ("HTTPS://a:1?x=1", "/")]
)
async def test_absolute_request_target(client, target, path):
    async with client(echo) as docker:
        request = json.loads((await docker.request("GET", target))[2])
    assert (path, {"x": "1"}) == (request["path"], request["query"])


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [("GET", "*", 400), ("HEAD", "x", 400), ("CONNECT", "a:1", 400), ("OPTIONS", "*", 200)],
)
async def test_request_target_without_a_path(client, method, target, status):
    async with client(echo) as docker:
        assert status == (await docker.request(method, target))[0]


@pytest.mark.parametrize(
    ("deadline", "rest"),
    [("_HEAD_SECONDS", "A: "), ("_BODY_SECONDS", "Content-Length: 9999\r\n\r\n")],
)
async def test_trickled_request_times_out(client, monkeypatch, deadline, rest):
    monkeypatch.setattr(f"workers.web.http.connection.{deadline}", 0.2)
    async with client(echo) as docker:
        await docker.send(f"POST / HTTP/1.1\r\nHost: x\r\n{rest}")
        response = asyncio.create_task(docker.read_response())
        while not (await asyncio.wait([response], timeout=0.01))[0]:
            await docker.send("x")
        assert 408 == response.result()[0]


async def test_unread_responses_count_against_the_budget(client):
    large, budgets = bytes(RESPONSE_BYTES.per_client), ListenerBudgets()

    async def app(request):
        return Response(body=large if request.path == "/large" else b"OK")

    async with client(app, budgets) as stalled, client(app, budgets) as docker:
        await stalled.send("GET /large HTTP/1.1\r\nHost: x\r\n\r\n")
        await stalled.read_response(skip_body=True)
        assert 200 == (await docker.request("GET", "/small"))[0]
        assert 429 == (await docker.request("GET", "/large"))[0]
        await stalled.reader.readexactly(len(large))
        assert 200 == (await stalled.request("HEAD", "/large"))[0]
