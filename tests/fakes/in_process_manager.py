"""A complete manager that runs inside the test process, with a root CA that the test controls."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any

from grpc import aio

from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.common.clock import SystemClock
from swarmd.config import NodeConfig
from swarmd.ipc.messages import Up
from swarmd.ipc.parent_link import ParentLink
from swarmd.rpc.channel import dial_control, dial_manager, dial_to_join
from swarmd.security.certificates import NodeCertificates, new_request
from swarmd.security.identity import Identity
from swarmd.security.root_ca import DEFAULT_EXPIRY_SECONDS, RootCA
from swarmd.state.state_dir import StateDir
from tests.support.host.ports import free_port
from workers.agent.certificates.enrollment import Request, issue, wait_issued
from workers.manager.__main__ import main

RNG = Random(0)
CLOCK = SystemClock()


class InProcessManager:
    """A client for the manager started by `in_process_manager`."""

    def __init__(self, root: RootCA, config: NodeConfig) -> None:
        self.root = root
        self.config = config
        self.address = config.listen_remote_api
        self.cluster = api.Cluster()

    @contextlib.asynccontextmanager
    async def control(self) -> AsyncIterator[ControlStub]:
        async with await dial_control(self.config.listen_control_api) as channel:
            yield ControlStub(channel)  # type: ignore[no-untyped-call]

    async def call(self, method: str, request: Any) -> Any:
        async with self.control() as control:
            return await getattr(control, method)(request, timeout=20)

    async def refresh_cluster(self) -> None:
        """Fetch the cluster object, which contains the cluster ID and join tokens."""
        (self.cluster,) = (await self.call("ListClusters", api.ListClustersRequest())).clusters

    async def join(self) -> NodeCertificates:
        """Join as a new worker node and return its certificates."""
        csr, key = new_request()
        request = Request(csr, key, self.cluster.root_ca.join_tokens.worker)
        async with dial_to_join(self.address, self.root.certificate_pem) as channel:
            node_id = await issue(channel, request)
            chain = await wait_issued(channel, node_id, csr, CLOCK, RNG)
        return NodeCertificates.from_pem(self.root.certificate_pem, chain, key)

    async def set_role(self, node_id: str, role: api.NodeRole.ValueType) -> None:
        """Promote or demote a node, and wait until the role has changed."""

        async def node() -> api.Node:
            return (await self.call("GetNode", api.GetNodeRequest(node_id=node_id))).node

        current = await node()
        current.spec.desired_role = role
        request = api.UpdateNodeRequest(
            node_id=node_id, node_version=current.meta.version, spec=current.spec
        )
        await self.call("UpdateNode", request)
        async with asyncio.timeout(60):
            while (await node()).role != role:  # noqa: ASYNC110  polls the control API
                await asyncio.sleep(0.01)

    def issue_certificates(
        self, node_id: str, role: str, *, now: float = 0.0, root: RootCA | None = None
    ) -> NodeCertificates:
        """Sign a certificate at time `now`, without registering the node with the manager."""
        csr, key = new_request()
        signer = (root or self.root).signer()
        identity = Identity(node_id, role, self.cluster.id)
        chain = signer.sign(csr, identity, DEFAULT_EXPIRY_SECONDS, now or time.time())
        return NodeCertificates.from_pem((root or self.root).certificate_pem, chain, key)

    def dial(self, certificates: NodeCertificates) -> aio.Channel:
        return dial_manager(self.address, certificates)


@contextlib.asynccontextmanager
async def in_process_manager(directory: Path, **options: Any) -> AsyncIterator[InProcessManager]:
    """Run a manager on loopback for the duration of the block."""
    root = RootCA.create(time.time())
    certificate, key = directory / "ca.crt", directory / "ca.key"
    certificate.write_bytes(root.certificate_pem)
    key.write_bytes(root.key_pem)
    config = NodeConfig(
        hostname="manager",
        state_dir=directory / "state",
        listen_control_api=directory / "s.sock",
        listen_remote_api=f"127.0.0.1:{free_port()}",
        root_ca_cert=str(certificate),
        root_ca_key=str(key),
        **options,
    )
    StateDir(config.state_dir).make()
    messages: asyncio.Queue[Up] = asyncio.Queue()
    running = asyncio.create_task(main(ParentLink(config, messages.put_nowait)))
    try:
        await _wait_ready(running, messages)
        manager = InProcessManager(root, config)
        await manager.refresh_cluster()
        yield manager
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)


async def _wait_ready(running: asyncio.Task[None], messages: asyncio.Queue[Up]) -> None:
    while True:
        receive = asyncio.create_task(messages.get())
        await asyncio.wait({running, receive}, return_when=asyncio.FIRST_COMPLETED)
        if running.done():
            receive.cancel()
            running.result()
        if type(receive.result()).__name__ == "Ready":
            return
