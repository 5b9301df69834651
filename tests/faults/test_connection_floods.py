"""Strangers in numbers at a manager's port: people still reach it, and its memory comes back."""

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
from tests.support.cluster import RealNode, wait

pytestmark = [
    pytest.mark.faults,
    pytest.mark.skipif(not shutil.which("prlimit"), reason="prlimit is not here"),
]
MEBIBYTE = 1 << 20


class FewFiles(RealNode):
    """Under the limit that a shell gives by itself, with no way to raise it."""

    def argv(self, command: str = "run", *options: str) -> list[str]:
        return ["prlimit", "--nofile=1024:1024", *super().argv(command, *options)]


@pytest.fixture(scope="module")
def node() -> Iterator[RealNode]:
    with FewFiles() as node:
        node.run()
        yield node


async def crowd(node: RealNode, size: int, stack: contextlib.AsyncExitStack) -> None:
    """So many that show no certificate, and say nothing after the handshake."""
    context = ssl.create_default_context()
    context.check_hostname, context.verify_mode = False, ssl.CERT_NONE
    host, _, port = node.remote.rpartition(":")

    async def one() -> None:
        with contextlib.suppress(OSError):  # it may have to make room at once
            _, writer = await asyncio.open_connection(host, int(port), ssl=context)
            stack.callback(writer.close)

    for _ in range(size // 20):
        await asyncio.gather(*(one() for _ in range(20)))


async def test_silent_strangers_keep_neither_people_nor_nodes_out(node: RealNode) -> None:
    (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
    token = cluster.root_ca.join_tokens.worker
    async with contextlib.AsyncExitStack() as stack:
        await crowd(node, 600, stack)
        listed = await asyncio.to_thread(node.ctl, "node", "ls")
        assert 0 == listed.returncode, listed.stderr
        with RealNode(f"--join-addr={node.remote}", f"--join-token={token}") as worker:
            await asyncio.to_thread(worker.run)
    assert "Too many open files" not in node.log


def resident(pid: int) -> float:
    return int(Path(f"/proc/{pid}/statm").read_text().split()[1]) * 4096 / MEBIBYTE


async def test_refused_requests_of_strangers_take_no_memory_for_long(node: RealNode) -> None:
    pid = node.worker_pid("manager")
    (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
    request = api.IssueNodeCertificateRequest(csr=b"x" * (4 * MEBIBYTE - 100))
    before = resident(pid)

    async def sends() -> None:
        async with dial_to_join(node.remote, cluster.root_ca.ca_cert) as channel:
            stub = NodeCAStub(channel)  # type: ignore[no-untyped-call]
            for _ in range(20):
                with contextlib.suppress(aio.AioRpcError):
                    await stub.IssueNodeCertificate(request, timeout=10)

    await asyncio.gather(*(sends() for _ in range(15)))
    assert resident(pid) < before + 150
    await asyncio.to_thread(wait, lambda: resident(pid) < before + 70, "its memory given back")
