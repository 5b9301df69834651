"""A test servicer, client certificates and call helpers."""

import asyncio
import contextlib
import random
import time
from collections.abc import AsyncIterator
from typing import Any

import grpc
from google.protobuf.message_factory import GetMessageClass
from grpc import aio

from swarmd import api
from swarmd.api.protos.ca_pb2_grpc import CAServicer, CAStub
from swarmd.api.protos.control_pb2_grpc import ControlServicer
from swarmd.api.protos.watch_pb2_grpc import WatchServicer
from swarmd.common.clock import SystemClock
from swarmd.errors import (
    NotFoundError,
)
from swarmd.rpc.authorize import Authorizer, NodeStatus, get_caller
from swarmd.rpc.handlers import iter_services, method_path
from swarmd.rpc.server import Server, make_server
from swarmd.security.identity import WORKER, Caller
from swarmd.security.root_ca import RootCA
from tests.unit.security.builders import make_certificates, make_self_signed

NOW = time.time()
ROOT = RootCA.create(NOW)
FOREIGN_ROOT = RootCA.create(NOW)
SERVER_CERTIFICATES = make_certificates(ROOT, NOW)
CALLERS = {
    "manager": make_certificates(ROOT, NOW, node_id="m"),
    "worker": make_certificates(ROOT, NOW, node_id="w", role=WORKER),
    "removed": make_certificates(ROOT, NOW, node_id="removed"),
    "other cluster": make_certificates(ROOT, NOW, cluster_id="c2"),
    "foreign": make_certificates(FOREIGN_ROOT, NOW, trusts=ROOT),
    "expired": make_certificates(ROOT, NOW - 2161 * 3600),
    "not valid yet": make_certificates(ROOT, NOW + 3 * 3600),
    "self-signed": make_self_signed(ROOT, NOW),
}
REFUSED_IN_HANDSHAKE = {"foreign", "expired", "not valid yet", "self-signed"}


class Probe(CAServicer, ControlServicer, WatchServicer):
    """A servicer that records its callers and returns canned responses and errors."""

    def __init__(self) -> None:
        self.callers: list[Caller] = []
        self.call_started = asyncio.Event()

    async def GetRootCACertificate(self, request: Any, context: Any) -> Any:  # noqa: N802
        self.callers.append(get_caller(context))
        return api.GetRootCACertificateResponse(certificate=b"x" * 100)

    async def GetUnlockKey(self, request: Any, context: Any) -> Any:  # noqa: N802
        raise ValueError("a bug")

    async def GetNode(self, request: Any, context: Any) -> Any:  # noqa: N802
        raise NotFoundError("node", request.node_id)

    async def GetConfig(self, request: Any, context: Any) -> Any:  # noqa: N802
        spec = api.ConfigSpec(data=b"y" * int(request.config_id))
        return api.GetConfigResponse(config=api.Config(spec=spec))

    async def ListNodes(self, request: Any, context: Any) -> Any:  # noqa: N802
        self.call_started.set()
        context.set_trailing_metadata((("last", "word"),))
        if request.filters.names:
            await asyncio.Event().wait()
        return api.ListNodesResponse()

    async def Watch(self, request: Any, context: Any) -> AsyncIterator[Any]:  # noqa: N802
        yield api.WatchMessage(version=api.Version(index=1))
        raise NotFoundError("event", "2")


def get_node_status(node_id: str) -> NodeStatus:
    return NodeStatus.REMOVED if node_id == "removed" else NodeStatus.UNCHECKED


def make_probe_server(probe: Probe) -> Server:
    """Create a server without listeners. It treats the node ID "removed" as a removed node."""
    return make_server(
        [probe],
        Authorizer(SERVER_CERTIFICATES.identity, get_node_status),
        certificates=SERVER_CERTIFICATES,
        clock=SystemClock(),
        rng=random.Random(1),
    )


@contextlib.asynccontextmanager
async def run_server(server: Server):
    task = asyncio.create_task(server.run(grace_seconds=0.2))
    try:
        yield task
    finally:
        task.cancel()
        await asyncio.gather(task, return_exceptions=True)


def dial_anonymous(address: str) -> aio.Channel:
    """Open a channel without a client certificate, like a joining node."""
    options = [
        ("grpc.ssl_target_name_override", "swarm-manager"),
        ("grpc.use_local_subchannel_pool", 1),
    ]
    credentials = grpc.ssl_channel_credentials(ROOT.certificate_pem)
    return aio.secure_channel(address, credentials, options=options)


async def get_root(channel: aio.Channel, seconds: float = 10) -> bytes:
    response = await CAStub(channel).GetRootCACertificate(
        api.GetRootCACertificateRequest(), timeout=seconds
    )
    return response.certificate


async def call_status(channel: aio.Channel, method: Any) -> grpc.StatusCode:
    """Call a method with an empty request and return the status code."""
    # A stream of one message looks the same to the server, but grpcio loses the status of a
    # client-streaming call that is rejected during a write.
    kind = "unary_stream" if method.server_streaming else "unary_unary"
    make_call = getattr(channel, kind)(
        method_path(method),
        request_serializer=GetMessageClass(method.input_type).SerializeToString,
        response_deserializer=GetMessageClass(method.output_type).FromString,
    )
    request = GetMessageClass(method.input_type)()
    call = make_call(request, timeout=30)
    with contextlib.suppress(aio.AioRpcError):
        if method.server_streaming:
            async for _ in call:
                pass
        else:
            await call
    return await call.code()


def all_methods():
    return [method for service in iter_services() for method in service.methods]
