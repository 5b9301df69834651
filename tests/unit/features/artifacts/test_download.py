"""Downloads from real HTTP servers on loopback."""

import email.utils
import gzip
import hashlib
import socket
import time
import zlib

import pytest

from swarmd.features.artifacts import download as downloads
from swarmd.features.artifacts import limits
from swarmd.features.artifacts.download import credential_headers, download
from swarmd.features.artifacts.limits import ArtifactError
from tests.support.servers.artifact_server import artifact_server

SCRIPT = b"#!/bin/sh\n" + b"echo\n" * 200_000
GZIPPED = gzip.compress(SCRIPT)


@pytest.fixture(autouse=True)
def waits(monkeypatch):
    """Record the pauses between attempts instead of waiting."""
    recorded = []
    monkeypatch.setattr(time, "sleep", recorded.append)
    return recorded


@pytest.fixture
def server():
    with artifact_server() as server:
        yield server


def redirect(location: str):
    return lambda request: request.reply(b"", 302, Location=location)


def content_of(url: str, **credentials: str) -> bytes:
    return b"".join(chunk.data for chunk in download(url, credentials))


def in_turn(server, *handlers) -> str:
    """Answer each request with the next handler, and return the URL."""

    def answer(request):
        handlers[server.count("a") - 1](request)

    server.handlers["/a"] = answer
    return f"{server.url}/a"


def reply(body: bytes = b"", status: int = 200, **headers: str):
    return lambda request: request.reply(body, status, **headers)


def test_credentials_stay_on_their_origin(server):
    with artifact_server() as other:
        server.handlers["/first"] = redirect("/second")
        server.handlers["/second"] = redirect(other.add("file", b"content"))
        chunks = download(f"{server.url}/first", {"Private-Token": "t"})
        assert b"content" == b"".join(chunk.data for chunk in chunks)
    assert ["t", "t"] == [headers["Private-Token"] for _, headers in server.requests]
    assert [False] == ["Private-Token" in headers for _, headers in other.requests]


def test_bad_redirects(server, tmp_path):
    for location, message in {tmp_path.as_uri(): "to file", "/a": "more than 10 times"}.items():
        server.handlers["/a"] = redirect(location)
        with pytest.raises(ArtifactError, match=message):
            list(download(f"{server.url}/a", {}))


def test_stalled_download(server):
    def stall(request):
        request.reply(b"some", Content_Length="100")
        server.closing.wait()

    server.handlers["/a"] = stall
    with pytest.raises(ArtifactError, match=r"stalled for 0\.05 s"):
        list(download(f"{server.url}/a", {}, stall_seconds=0.05))
    assert server.count("a") <= 1


def test_truncated_chunked_download(server):
    url = server.add("a", b"4\r\nsome\r\n9\r\nmo", Transfer_Encoding="chunked")
    with pytest.raises(ArtifactError, match="truncated"):
        list(download(url, {}))


@pytest.mark.parametrize(
    ("location", "path"),
    [("/a b/run", "a%20b/run"), ("/caf\xc3\xa9?x=%2F y#z", "caf%C3%A9?x=%2F%20y")],
)
def test_redirect_location_is_quoted(server, location, path):
    server.add(path, b"content")
    assert b"content" == content_of(in_turn(server, redirect(location)))


@pytest.mark.parametrize("status", [408, 429, 500, 502, 503, 504])
def test_temporary_status_is_retried(server, status):
    assert b"content" == content_of(in_turn(server, reply(status=status), reply(b"content")))


@pytest.mark.parametrize("status", [400, 401, 403, 404, 410, 501])
def test_permanent_status_is_not_retried(server, status):
    with pytest.raises(ArtifactError, match=f"HTTP {status}") as caught:
        content_of(in_turn(server, reply(status=status), reply(b"content")))
    assert (status in (401, 403, 404)) == ("--artifact-secret" in str(caught.value))


def test_attempts_are_limited(server, waits):
    server.handlers["/a"] = reply(status=503)
    with pytest.raises(ArtifactError, match=r"503 Service Unavailable \(5 attempts\)"):
        content_of(f"{server.url}/a")
    assert 5 == server.count("a")
    assert sorted(waits) == waits
    assert 7 <= sum(waits) <= 10


def test_retry_after(server, waits):
    values = ("7", email.utils.formatdate(time.time() + 30, usegmt=True), "soon")
    busy = [reply(status=429, Retry_After=value) for value in values]
    assert b"content" == content_of(in_turn(server, *busy, reply(b"content")))
    assert [7, pytest.approx(25, abs=5), pytest.approx(2.5, abs=0.5)] == waits


def test_long_retry_after_fails_at_once(server, waits):
    with pytest.raises(ArtifactError, match=r"HTTP 503.*try again in 3600 s"):
        content_of(in_turn(server, reply(status=503, Retry_After="3600")))
    assert [] == waits


def test_refused_connection_is_retried():
    with socket.socket() as unused:
        unused.bind(("127.0.0.1", 0))
        with pytest.raises(ArtifactError, match=r"failed: Connection refused \(5 attempts"):
            content_of(f"http://127.0.0.1:{unused.getsockname()[1]}/a")


def test_tls_error_is_not_retried(server, waits):
    with pytest.raises(ArtifactError, match=r"failed: .*SSL"):
        content_of(server.url.replace("http:", "https:"))
    assert [] == waits


def test_broken_connections_yield_each_byte_once(server):
    cuts = [reply(SCRIPT[:size], Content_Length=str(len(SCRIPT))) for size in (300_000, 9, 700_001)]
    assert SCRIPT == content_of(in_turn(server, lambda _: None, *cuts, reply(SCRIPT)))


@pytest.mark.parametrize("second", [b"other content", b"so"])
def test_attempts_with_different_content_are_not_joined(server, second):
    with pytest.raises(ArtifactError, match="changed on the server"):
        content_of(in_turn(server, reply(b"some", Content_Length="13"), reply(second)))


def test_proxy(server, monkeypatch):
    monkeypatch.setenv("http_proxy", f"me:p%40ss@127.0.0.1:{server.server_port}")
    monkeypatch.setenv("no_proxy", "")
    with artifact_server() as origin:
        url = origin.add("a", b"direct")
        server.handlers[url] = reply(b"proxied")
        assert b"proxied" == content_of(url)
        assert "Basic bWU6cEBzcw==" == server.requests[0][1]["proxy-authorization"]
        monkeypatch.setenv("no_proxy", "127.0.0.1")
        assert b"direct" == content_of(url)


@pytest.mark.parametrize(
    ("name", "encoding", "body", "expected"),
    [
        ("run", "gzip", GZIPPED, SCRIPT),
        ("run", "X-Gzip", GZIPPED * 2, SCRIPT * 2),
        ("run", "deflate", zlib.compress(SCRIPT), SCRIPT),
        ("run", "gzip", SCRIPT, SCRIPT),
        ("app.tar.gz", "gzip", GZIPPED, GZIPPED),
    ],
    ids=["gzip", "two members", "deflate", "mislabelled", "gzip file"],
)
def test_content_encoding(server, name, encoding, body, expected):
    assert expected == content_of(server.add(name, body, Content_Encoding=encoding))


def test_decoded_content_is_checked(server, monkeypatch):
    with pytest.raises(ArtifactError, match="truncated"):
        content_of(server.add("a", GZIPPED[:-9], Content_Encoding="gzip"))
    monkeypatch.setattr(limits, "MAX_BYTES", len(SCRIPT) - 1)
    with pytest.raises(ArtifactError, match="size limit"):
        content_of(server.add("a", GZIPPED, Content_Encoding="gzip"))


@pytest.mark.parametrize("name", ["run", "run.gz"])
def test_digest_may_be_of_encoded_or_decoded_content(server, tmp_path, name):
    url = server.add(name, GZIPPED, Content_Encoding="gzip")
    for content in (SCRIPT, GZIPPED):
        path = tmp_path / hashlib.sha256(content).hexdigest()
        list(downloads.save(url, {}, path))
        assert content == path.read_bytes()
    with pytest.raises(ArtifactError, match="checksum mismatch"):
        list(downloads.save(url, {}, tmp_path / ("0" * 64)))


@pytest.mark.parametrize(
    ("secret", "headers"),
    [
        (b"token\n", {"Authorization": "Bearer token"}),
        (b"user:pass word\n", {"Authorization": "Basic dXNlcjpwYXNzIHdvcmQ="}),
        (b"X-Key: a b\r\nAccept: */*\n", {"X-Key": "a b", "Accept": "*/*"}),
    ],
)
def test_credential_formats(secret, headers):
    assert headers == credential_headers(secret)


@pytest.mark.parametrize("secret", [b"", b"two words", b"X-Key: a\nhidden", b"\xff"])
def test_invalid_credentials(secret):
    with pytest.raises(ArtifactError, match=r"^the secret must contain"):
        credential_headers(secret)
