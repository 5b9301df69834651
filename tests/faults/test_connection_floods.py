"""A manager stays available and releases memory when flooded by unauthenticated clients."""

import asyncio
import contextlib
import shutil
import ssl
from collections.abc import Iterator
from pathlib import Path

import pytest
from grpc import aio

from swarmd import api
from swarmd.api.protos.ca_pb2_grpc import NodeCAStub
from swarmd.rpc.channel import dial_to_join
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [
    pytest.mark.faults,
    pytest.mark.skipif(not shutil.which("prlimit"), reason="not installed: prlimit"),
]
MEBIBYTE = 1 << 20


class LowFileLimitNode(RealNode):
    """A node with a hard limit of 1024 open files."""

    def argv(self, command: str = "run", *options: str) -> list[str]:
        return ["prlimit", "--nofile=1024:1024", *super().argv(command, *options)]


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with LowFileLimitNode() as node:
        node.run()
        yield node


async def open_idle_connections(
    node: RealNode, count: int, stack: contextlib.AsyncExitStack
) -> None:
    """Open TLS connections without a client certificate and send nothing."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    host, _, port = node.remote.rpartition(":")

    async def connect() -> None:
        with contextlib.suppress(OSError):  # the server may evict it immediately
            _, writer = await asyncio.open_connection(host, int(port), ssl=context)
            stack.callback(writer.transport.abort)  # a TLS shutdown could outlast the event loop

    for _ in range(count // 20):
        await asyncio.gather(*(connect() for _ in range(20)))


async def test_idle_connections_do_not_block_clients_or_joins(node: RealNode) -> None:
    (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
    token = cluster.root_ca.join_tokens.worker
    async with contextlib.AsyncExitStack() as stack:
        await open_idle_connections(node, 600, stack)
        result = await asyncio.to_thread(node.ctl, "node", "ls")
        assert 0 == result.returncode, result.stderr
        with RealNode(f"--join-addr={node.remote}", f"--join-token={token}") as worker:
            await asyncio.to_thread(worker.run)
    assert "Too many open files" not in node.log


def resident_mib(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4096 / MEBIBYTE


async def test_memory_is_released_after_rejected_requests(node: RealNode) -> None:
    pid = node.worker_pid("manager")
    (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
    request = api.IssueNodeCertificateRequest(csr=b"x" * (4 * MEBIBYTE - 100))
    before = resident_mib(pid)

    async def send_requests() -> None:
        async with dial_to_join(node.remote, cluster.root_ca.ca_cert) as channel:
            stub = NodeCAStub(channel)  # type: ignore[no-untyped-call]
            for _ in range(20):
                with contextlib.suppress(aio.AioRpcError):
                    await stub.IssueNodeCertificate(request, timeout=10)

    await asyncio.gather(*(send_requests() for _ in range(15)))
    assert resident_mib(pid) < before + 150
    await asyncio.to_thread(wait, lambda: resident_mib(pid) < before + 70, "memory release")
