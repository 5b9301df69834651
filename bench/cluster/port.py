"""Compare swarmd's gRPC server with grpcio's: handshake rate, call rate, latency and throughput.

Each server runs the same servicer in its own process, on loopback with mutual TLS. Plain grpcio is
the baseline that swarmd could use if every client had a certificate.
"""

import asyncio
import multiprocessing
import random
import ssl
import statistics
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Iterator
from contextlib import contextmanager
from dataclasses import astuple, dataclass
from multiprocessing.connection import Connection
from typing import Any

import grpc
from grpc import aio

from bench.harness.figures import Figure
from swarmd import api
from swarmd.api.protos.dispatcher_pb2_grpc import (
    DispatcherServicer,
    DispatcherStub,
    add_DispatcherServicer_to_server,
)
from swarmd.common.clock import SystemClock
from swarmd.rpc.authorize import Authorizer
from swarmd.rpc.budgets import BUDGETS
from swarmd.rpc.channel import dial_manager
from swarmd.rpc.server import make_server
from swarmd.security.certificates import NodeCertificates, new_request
from swarmd.security.identity import MANAGER, WORKER, Identity
from swarmd.security.root_ca import DEFAULT_EXPIRY_SECONDS, RootCA
from swarmd.security.tls import client_context

_CLUSTER = "c" * 25
_ROUNDS = 5
_HANDSHAKES = 300
# Closed connections count against the client's limit until the server has noticed.
_CONCURRENT_HANDSHAKES = BUDGETS[WORKER].connections // 4
_CALLS = 1_000
_CONCURRENT_CALLS = 64
_MESSAGES = 32
_MESSAGE_BYTES = 1 << 20
_MEBIBYTE = 1 << 20
_WARM_UP = 50


@dataclass(frozen=True, slots=True)
class Result:
    """The measurements of one server."""

    handshakes: float
    calls: float
    latency: float
    latency_p99: float
    stream: float


def measure() -> Iterator[Figure]:
    """Measure the two servers in alternating rounds, so that background load affects both."""
    root = RootCA.create(time.time())
    manager, client = (_issue_certificates(root, role) for role in (MANAGER, WORKER))
    with (
        _run_server(_serve_swarmd, manager) as swarmd_port,
        _run_server(_serve_plain, manager) as plain_port,
    ):
        rounds = [
            [asyncio.run(_measure(port, client)) for port in (swarmd_port, plain_port)]
            for _ in range(_ROUNDS)
        ]
    swarmd, plain = (_median(results) for results in zip(*rounds, strict=True))
    for name, result in (("swarmd", swarmd), ("plain grpcio", plain)):
        yield Figure(f"{name}: handshakes, with a certificate", result.handshakes, "1/s")
        yield Figure(f"{name}: calls, {_CONCURRENT_CALLS} at once", result.calls, "1/s")
        yield Figure(f"{name}: call latency, p50", 1000 * result.latency, "ms")
        yield Figure(f"{name}: call latency, p99", 1000 * result.latency_p99, "ms")
        yield Figure(f"{name}: a stream of 1 MiB messages", result.stream / _MEBIBYTE, "MiB/s")


def _median(results: Iterable[Result]) -> Result:
    columns = zip(*map(astuple, results), strict=True)
    return Result(*(statistics.median(column) for column in columns))


# The servers.


class _Servicer(DispatcherServicer):
    """A servicer with one empty call and one high-volume stream."""

    async def Heartbeat(self, request: Any, context: Any) -> api.HeartbeatResponse:  # noqa: ARG002, N802
        return api.HeartbeatResponse()

    async def Assignments(self, request: Any, context: Any) -> AsyncIterator[Any]:  # noqa: ARG002, N802
        message = api.AssignmentsMessage(results_in="x" * _MESSAGE_BYTES)
        for _ in range(_MESSAGES):
            yield message


async def _serve_swarmd(certificates: NodeCertificates, report_port: Callable[[int], None]) -> None:
    server = make_server(
        [_Servicer()],  # type: ignore[abstract]  # only two methods are called
        Authorizer(certificates.identity),
        certificates=certificates,
        clock=SystemClock(),
        rng=random.Random(0),
    )
    report_port(server.listen_remote("127.0.0.1:0"))
    await server.run()


async def _serve_plain(certificates: NodeCertificates, report_port: Callable[[int], None]) -> None:
    server = aio.server()
    add_DispatcherServicer_to_server(_Servicer(), server)  # type: ignore[abstract]
    pair = (certificates.key_pem, certificates.certificate_pem)
    credentials = grpc.ssl_server_credentials(
        [pair], certificates.root_pem, require_client_auth=True
    )
    report_port(server.add_secure_port("127.0.0.1:0", credentials))
    try:
        await server.start()
        await server.wait_for_termination()
    finally:
        await server.stop(None)


_Serve = Callable[[NodeCertificates, Callable[[int], None]], Awaitable[None]]


def _child(serve: _Serve, certificates: NodeCertificates, ready: "Connection[int, int]") -> None:
    asyncio.run(serve(certificates, ready.send))  # type: ignore[arg-type]


@contextmanager
def _run_server(serve: _Serve, certificates: NodeCertificates) -> Iterator[int]:
    context = multiprocessing.get_context("spawn")  # grpcio does not survive a fork
    parent_end, child_end = context.Pipe()
    child = context.Process(target=_child, args=(serve, certificates, child_end))
    child.start()
    try:
        yield parent_end.recv()
    finally:
        child.terminate()
        child.join()


def _issue_certificates(root: RootCA, role: str) -> NodeCertificates:
    csr, key = new_request()
    identity = Identity(role[-6:] * 4, role, _CLUSTER)
    chain = root.signer().sign(csr, identity, DEFAULT_EXPIRY_SECONDS, time.time())
    return NodeCertificates.from_pem(root.certificate_pem, chain, key)


# The client.


async def _measure(port: int, certificates: NodeCertificates) -> Result:
    async with dial_manager(f"127.0.0.1:{port}", certificates) as channel:
        stub: Any = DispatcherStub(channel)
        for _ in range(_WARM_UP):
            await stub.Heartbeat(api.HeartbeatRequest(), wait_for_ready=True)
        percentiles = statistics.quantiles(await _measure_latencies(stub), n=100)
        calls = await _measure_call_rate(stub)
        stream = await _measure_stream(stub)
    handshakes = await _measure_handshakes(port, certificates)
    return Result(handshakes, calls, percentiles[49], percentiles[98], stream)


async def _measure_latencies(stub: Any) -> list[float]:
    latencies = []
    for _ in range(_CALLS):
        start = time.monotonic()
        await stub.Heartbeat(api.HeartbeatRequest())
        latencies.append(time.monotonic() - start)
    return latencies


async def _measure_call_rate(stub: Any) -> float:
    async def call_repeatedly() -> None:
        for _ in range(_CALLS // _CONCURRENT_CALLS):
            await stub.Heartbeat(api.HeartbeatRequest())

    start = time.monotonic()
    await asyncio.gather(*(call_repeatedly() for _ in range(_CONCURRENT_CALLS)))
    return _CALLS // _CONCURRENT_CALLS * _CONCURRENT_CALLS / (time.monotonic() - start)


async def _measure_stream(stub: Any) -> float:
    start, received = time.monotonic(), 0
    async for message in stub.Assignments(api.AssignmentsRequest()):
        received += len(message.results_in)
    return received / (time.monotonic() - start)


async def _measure_handshakes(port: int, certificates: NodeCertificates) -> float:
    """Return handshakes per second, counting each until the server's first frame arrives."""
    context = client_context(certificates, certificates.root_pem)
    context.set_alpn_protocols(["h2"])
    limit = asyncio.Semaphore(_CONCURRENT_HANDSHAKES)
    start = time.monotonic()
    await asyncio.gather(*(_handshake(port, context, limit) for _ in range(_HANDSHAKES)))
    return _HANDSHAKES / (time.monotonic() - start)


async def _handshake(port: int, context: ssl.SSLContext, limit: asyncio.Semaphore) -> None:
    async with limit:
        reader, writer = await asyncio.open_connection(
            "127.0.0.1", port, ssl=context, server_hostname=MANAGER
        )
        await reader.readexactly(9)  # the header of the SETTINGS frame
        writer.close()
