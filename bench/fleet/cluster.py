"""Control the manager under test and measure its resource usage."""

import asyncio
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from typing import Any, Self

import psutil
from grpc import aio

from bench.harness.daemon import Daemon
from swarmd import api
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.errors import OutOfSequenceError
from swarmd.rpc.channel import dial_control, dial_manager
from swarmd.rpc.errors import from_rpc_error
from swarmd.security.certificates import NodeCertificates
from swarmd.state.state_dir import StateDir

MEBIBYTE = 1 << 20
_POLL_INTERVAL = 0.1
_POLL_INTERVAL_PER_TASK = 1e-5  # each poll counts all tasks, which would distort the result
_UPDATE_TRIES = 5
_IDLE_WINDOW = 0.5
_IDLE_CPU = 0.1
_HEARTBEAT_CPU = 0.0005  # the fraction of a core that each node's heartbeats use


class Cluster:
    """A benchmark client for the leading manager."""

    def __init__(self, control: Any, address: str, token: str, pid: int) -> None:
        self.control = control
        self.address = address
        self.token = token
        self.manager = psutil.Process(pid)
        self.others: dict[str, psutil.Process] = {}
        self.network_id = ""
        """The network that new services are attached to, if any."""

    @classmethod
    @contextlib.asynccontextmanager
    async def connect(cls, node: Daemon) -> AsyncIterator[Self]:
        """Connect to a running node through its control socket."""
        async with await dial_control(node.socket) as channel:
            control: Any = ControlStub(channel)
            (cluster,) = (await control.ListClusters(api.ListClustersRequest())).clusters
            token = cluster.root_ca.join_tokens.worker
            yield cls(control, node.report()["remote_addr"], token, node.child("manager")["pid"])

    @classmethod
    @contextlib.asynccontextmanager
    async def connect_remote(
        cls, address: str, state_dir: StateDir, pid: int
    ) -> AsyncIterator[Self]:
        """Connect to the remote API of any SwarmKit manager, using that node's certificate."""
        async with dial_manager(address, NodeCertificates.load(state_dir)) as channel:
            control: Any = ControlStub(channel)
            (cluster,) = (await control.ListClusters(api.ListClustersRequest())).clusters
            yield cls(control, address, cluster.root_ca.join_tokens.worker, pid)

    async def nodes(self) -> list[api.Node]:
        return list((await self.control.ListNodes(api.ListNodesRequest())).nodes)

    async def drain_all(self) -> None:
        """Drain the existing nodes, so that tasks are only scheduled on simulated ones."""
        for node in await self.nodes():
            node.spec.availability = api.NodeSpec.Availability.DRAIN
            await self.control.UpdateNode(
                api.UpdateNodeRequest(
                    node_id=node.id, node_version=node.meta.version, spec=node.spec
                )
            )

    async def create_network(self, subnet: str) -> None:
        """Create an overlay network for all services that are created later."""
        spec = api.NetworkSpec(annotations=api.Annotations(name="wide"))
        spec.driver_config.name = "overlay"
        spec.ipam.driver.name = "default"
        spec.ipam.configs.add(subnet=subnet)
        reply = await self.control.CreateNetwork(api.CreateNetworkRequest(spec=spec))
        self.network_id = reply.network.id

    async def create(self, name: str, replicas: int) -> str:
        """Create a container service and return its ID."""
        spec = api.ServiceSpec(annotations=api.Annotations(name=name))
        spec.replicated.replicas = replicas
        spec.task.container.image = "nginx:alpine"
        if self.network_id:
            spec.task.networks.add(target=self.network_id)
        reply = await self.control.CreateService(api.CreateServiceRequest(spec=spec))
        return str(reply.service.id)

    async def service(self, service_id: str) -> api.Service:
        request = api.GetServiceRequest(service_id=service_id)
        service: api.Service = (await self.control.GetService(request)).service
        return service

    async def update(self, service_id: str, edit: Callable[[api.ServiceSpec], None]) -> None:
        """Update a service spec, retrying after a version conflict."""
        for retries_left in reversed(range(_UPDATE_TRIES)):
            service = await self.service(service_id)
            edit(service.spec)
            request = api.UpdateServiceRequest(
                service_id=service_id, service_version=service.meta.version, spec=service.spec
            )
            try:
                await self.control.UpdateService(request)
            except aio.AioRpcError as error:
                if not retries_left or not isinstance(from_rpc_error(error), OutOfSequenceError):
                    raise
            else:
                return

    async def remove(self, service_id: str) -> None:
        await self.control.RemoveService(api.RemoveServiceRequest(service_id=service_id))

    async def wait_running(self, service_id: str, count: int, seconds: float = 300.0) -> None:
        """Wait until the manager reports `count` running tasks. Raises TimeoutError."""
        request = api.ListServiceStatusesRequest(services=[service_id])
        async with asyncio.timeout(seconds):
            while True:
                if (await self._status(request)).running_tasks == count:
                    return
                await asyncio.sleep(max(_POLL_INTERVAL, count * _POLL_INTERVAL_PER_TASK))

    async def wait_idle(self, nodes: int = 0) -> float:
        """Wait until the manager is idle, and return the monotonic time at which it became so.

        Idle means less than 10% of a core, plus an allowance for the heartbeats of `nodes` nodes.
        """
        threshold = _IDLE_CPU + nodes * _HEARTBEAT_CPU
        while True:
            start, cpu_before = time.monotonic(), self.cpu_seconds
            await asyncio.sleep(_IDLE_WINDOW)
            if self.cpu_seconds - cpu_before < threshold * _IDLE_WINDOW:
                return start

    @property
    def cpu_seconds(self) -> float:
        """The total CPU time of the manager process."""
        return _cpu_seconds(self.manager)

    @property
    def others_cpu_seconds(self) -> dict[str, float]:
        """The total CPU time of each other process in the quorum, by name."""
        return {name: _cpu_seconds(process) for name, process in self.others.items()}

    @property
    def memory_mebibytes(self) -> float:
        return float(self.manager.memory_info().rss) / MEBIBYTE

    async def _status(self, request: api.ListServiceStatusesRequest) -> Any:
        (status,) = (await self.control.ListServiceStatuses(request)).statuses
        return status


def _cpu_seconds(process: psutil.Process) -> float:
    times = process.cpu_times()
    return float(times.user + times.system)
