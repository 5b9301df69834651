"""What an application sees of a request, and a client of its answer."""

import asyncio
import json

import pytest

from workers.web.http.connection import MAX_HEAD_BYTES
from workers.web.http.limits import RESPONSE_BYTES, ListenerBudgets
from workers.web.http.messages import Hijack, HttpError, Response, error_response, json_response

pytestmark = pytest.mark.timeout(60)


async def echo(request):
    return json_response(
        {
            "path": request.path,
            "query": dict(request.query),
            "caller": request.caller,
            "body": (await request.read()).decode(),
        }
    )


async def test_requests_follow_each_other_on_one_connection(client):
    async with client(echo) as docker:
        for word in ("one", "two"):
            status, headers, body = await docker.ask("POST", f"/x%2Fy?a={word}&a=&b", word)
            assert (200, "application/json") == (status, headers["content-type"])
            seen = {"path": "/x%2Fy", "query": {"a": word, "b": ""}, "body": word}
            assert seen | {"caller": "user anna"} == json.loads(body)
        assert [True, False, True, False, True] == docker.idle


async def test_a_client_that_waits_for_leave_to_send_its_body_gets_it(client):
    async with client(echo) as docker:
        await docker.say("POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 2\r\n")
        await docker.say("Expect: 100-continue\r\n\r\n")
        assert 100 == (await docker.answer())[0]
        await docker.say("hi")
        assert b'"body":"hi"' in (await docker.answer())[2]


async def test_a_head_has_the_headers_of_a_get_and_no_body(client):
    async with client(echo) as docker:
        _, headers, _ = await docker.ask("HEAD", "/")
        assert int(headers["content-length"]) > 0
        assert 200 == (await docker.ask("GET", "/"))[0]


async def test_a_stream_is_sent_part_by_part_and_ends_with_its_client(client):
    gone = asyncio.Event()

    async def parts():
        try:
            yield b"first"
            await asyncio.Event().wait()
        finally:
            gone.set()

    async def follow(_):
        return Response(body=parts())

    async with client(follow) as docker:
        await docker.say("GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert "chunked" == (await docker.answer())[1]["transfer-encoding"]
        assert b"5\r\nfirst\r\n" == await docker.reader.readexactly(10)
        docker.writer.close()
        await gone.wait()


async def test_a_connection_that_is_taken_over_begins_with_what_came_behind_the_head(client):
    async def talk(wire):
        while data := await wire.read():
            await wire.write(data.upper())
        await wire.write(b"the end")
        wire.end()

    async def attach(_):
        return Hijack(talk)

    async with client(attach) as docker:
        await docker.say("POST /attach HTTP/1.1\r\nHost: x\r\nUpgrade: tcp\r\n\r\nearly ")
        await docker.say("late ")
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
async def test_what_is_no_request_is_refused_with_a_sentence(client, sent, status):
    async with client(echo) as docker:
        answering = asyncio.create_task(docker.answer())
        await docker.say(sent)
        found, _, body = await answering
        assert status == found
        assert body.startswith(b'{"message":"not an HTTP request: ')


async def test_a_body_that_is_never_read_does_not_keep_its_client_from_the_answer(client):
    async def refuse(_):
        return json_response({}, 404)

    async with client(refuse) as docker:
        assert 404 == (await docker.ask("POST", "/", "x" * 300_000))[0]
        assert 404 == (await docker.ask("POST", "/"))[0]


async def test_broken_chunks_are_the_clients_fault(client):
    async def read(request):
        try:
            return Response(body=await request.read())
        except HttpError as error:
            return error_response(error.status, str(error))

    async with client(read) as docker:
        await docker.say(
            "POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\nno\r\n\r\n"
        )
        status, _, body = await docker.answer()
        assert (400, True) == (status, b"the request's body is not sound HTTP" in body)


@pytest.mark.parametrize(
    ("target", "path"), [("http://a/_ping?x=1", "/_ping"), ("HTTPS://a:1?x=1", "/")]
)
async def test_absolute_request_target(client, target, path):
    async with client(echo) as docker:
        request = json.loads((await docker.ask("GET", target))[2])
    assert (path, {"x": "1"}) == (request["path"], request["query"])


@pytest.mark.parametrize(
    ("method", "target", "status"),
    [("GET", "*", 400), ("HEAD", "x", 400), ("CONNECT", "a:1", 400), ("OPTIONS", "*", 200)],
)
async def test_request_target_without_a_path(client, method, target, status):
    async with client(echo) as docker:
        assert status == (await docker.ask(method, target))[0]


@pytest.mark.parametrize(
    ("deadline", "rest"),
    [("_HEAD_SECONDS", "A: "), ("_BODY_SECONDS", "Content-Length: 9999\r\n\r\n")],
)
async def test_trickled_request_times_out(client, monkeypatch, deadline, rest):
    monkeypatch.setattr(f"workers.web.http.connection.{deadline}", 0.2)
    async with client(echo) as docker:
        await docker.say(f"POST / HTTP/1.1\r\nHost: x\r\n{rest}")
        response = asyncio.create_task(docker.answer())
        while not (await asyncio.wait([response], timeout=0.01))[0]:
            await docker.say("x")
        assert 408 == response.result()[0]


async def test_unread_responses_count_against_the_budget(client):
    large, budgets = bytes(RESPONSE_BYTES.per_client), ListenerBudgets()

    async def app(request):
        return Response(body=large if request.path == "/large" else b"OK")

    async with client(app, budgets) as stalled, client(app, budgets) as docker:
        await stalled.say("GET /large HTTP/1.1\r\nHost: x\r\n\r\n")
        await stalled.answer(headless=True)
        assert 200 == (await docker.ask("GET", "/small"))[0]
        assert 429 == (await docker.ask("GET", "/large"))[0]
        await stalled.reader.readexactly(len(large))
        assert 200 == (await stalled.ask("HEAD", "/large"))[0]
