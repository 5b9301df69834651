"""Responses to unusual and invalid gRPC requests."""

import pytest

from swarmd.errors import Status
from swarmd.rpc.http2 import frames
from tests.integration.rpc.raw_client import connect, prefix

METHOD = "CA/GetRootCACertificate"


@pytest.fixture
async def client(remote):
    async with connect(remote) as client:
        yield client


@pytest.mark.parametrize(
    ("body", "headers", "status"),
    [
        (prefix(0), {"a-bin": "YQ,YWI"}, Status.OK),
        (prefix(0), {"content-length": "5"}, Status.OK),
        (b"", {}, Status.UNIMPLEMENTED),
        (prefix(0) * 2, {}, Status.UNIMPLEMENTED),
        (prefix(1) + b"\xff", {}, Status.INTERNAL),
        (prefix(9) + b"x", {}, Status.INTERNAL),
        (prefix(0, flag=1), {}, Status.INTERNAL),
        (prefix(0, flag=2), {"grpc-encoding": "gzip"}, Status.INTERNAL),
        (prefix(3, flag=1) + b"abc", {"grpc-encoding": "gzip"}, Status.INTERNAL),
        (prefix(0), {"large": "x" * 70_000}, Status.RESOURCE_EXHAUSTED),
        (prefix(0), {"a-bin": "," * 10_000}, Status.RESOURCE_EXHAUSTED),
    ],
)
async def test_status_affects_only_the_call(client, body, headers, status):
    assert status == (await client.status(client.call(METHOD, body, headers, end=True)))[0]
    assert (Status.OK, "") == await client.status(client.call(METHOD, prefix(0), end=True))


async def test_unknown_encoding_lists_the_supported_ones(client):
    call = client.call(METHOD, prefix(0, flag=1), {"grpc-encoding": "snappy"}, end=True)
    assert Status.UNIMPLEMENTED == (await client.status(call))[0]
    assert "identity,deflate,gzip" == client.headers[call]["grpc-accept-encoding"]


@pytest.mark.parametrize(
    ("headers", "status"),
    [
        ({":method": "GET", "content-type": ""}, "415"),
        ({"content-type": "application/grpc-web"}, "415"),
        ({":method": "GET"}, "405"),
        ({"content-type": "application/grpc+proto"}, "200"),
    ],
)
async def test_http_status(client, headers, status):
    call = client.call(METHOD, prefix(0), headers, end=True)
    await client.status(call)
    assert status == client.headers[call][":status"]


async def test_header_limit_is_advertised(client):
    await client.sync()
    assert 65_536 == client.settings[frames.MAX_HEADER_LIST_SIZE]
