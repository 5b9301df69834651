"""Downloads from real HTTP servers on loopback."""

import pytest

from swarmd.artifacts.download import credential_headers, download
from swarmd.artifacts.limits import ArtifactError
from tests.support.artifact_server import artifact_server


@pytest.fixture
def server():
    with artifact_server() as server:
        yield server


def redirect(location: str):
    return lambda request: request.reply(b"", 302, Location=location)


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


def test_truncated_chunked_download(server):
    url = server.add("a", b"4\r\nsome\r\n9\r\nmo", Transfer_Encoding="chunked")
    with pytest.raises(ArtifactError, match="truncated"):
        list(download(url, {}))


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
