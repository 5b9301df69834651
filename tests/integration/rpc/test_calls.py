"""Tests for gRPC compression, trailers, flow control and deadlines."""

import asyncio
import contextlib

import grpc
import pytest
from grpc import aio
from h2 import events
from h2.connection import H2Connection

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.limits import MAX_MESSAGE_BYTES
from tests.integration.rpc.probe import CALLERS


@pytest.mark.parametrize("compression", [grpc.Compression.Gzip, grpc.Compression.Deflate])
@pytest.mark.parametrize(
    ("size", "code"), [(100_000, "NOT_FOUND"), (MAX_MESSAGE_BYTES, "RESOURCE_EXHAUSTED")]
)
async def test_size_limit_applies_after_decompression(remote, compression, size, code):
    request = api.GetNodeRequest(node_id="x" * size)
    async with dial_manager(remote, CALLERS["manager"]) as channel:
        with pytest.raises(aio.AioRpcError) as caught:
            await ControlStub(channel).GetNode(request, compression=compression)
    assert code == caught.value.code().name


async def test_trailing_metadata_arrives_with_the_status(remote):
    async with dial_manager(remote, CALLERS["manager"]) as channel:
        call = ControlStub(channel).ListNodes(api.ListNodesRequest())
        assert [("last", "word")] == list(await call.trailing_metadata())


async def test_connection_window_is_refilled(remote):
    request = api.ListNodesRequest(filters={"id_prefixes": ["x" * (3 << 20)]})
    async with dial_manager(remote, CALLERS["manager"]) as channel:
        for _ in range(10):
            assert not (await ControlStub(channel).ListNodes(request, timeout=60)).nodes


async def run_stalled_call(control, *headers):
    """Send only request headers, and return the events received until the call ends."""
    client, received = H2Connection(), []
    client.initiate_connection()
    call = [(":method", "POST"), (":scheme", "http"), (":authority", "localhost")]
    call += [(":path", "/docker.swarmkit.v1.Control/GetNode"), ("content-type", "application/grpc")]
    client.send_headers(1, [*call, *headers])
    reader, writer = await asyncio.open_unix_connection(control)
    with contextlib.closing(writer):
        writer.write(client.data_to_send())
        async with asyncio.timeout(60):
            while client.open_outbound_streams and (data := await reader.read(1 << 16)):
                received += client.receive_data(data)
    return {type(event): event for event in received}


async def test_server_enforces_deadline(server, control):
    received = await run_stalled_call(control, ("grpc-timeout", "20m"))
    assert (b"grpc-status", b"4") in received[events.ResponseReceived].headers
