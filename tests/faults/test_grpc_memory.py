"""A real manager with a memory limit survives workers that never finish their requests."""

import contextlib
import resource
from random import Random

import psutil
import pytest

from bench.fleet.enrolment import enrol
from swarmd import api
from swarmd.api.protos.dispatcher_pb2_grpc import DispatcherStub
from swarmd.rpc.channel import dial_manager
from tests.integration.rpc.raw_client import connect, prefix
from tests.support.nodes.cluster import RealNode

pytestmark = pytest.mark.faults
SIZE = 4_000_000


@pytest.fixture
def node():
    with RealNode() as node:
        node.run()
        yield node


@pytest.mark.parametrize(("workers", "budget_mib"), [(1, 32), (12, 256)])
async def test_unfinished_requests_stay_within_the_budget(node, workers, budget_mib):
    (cluster,) = node.call("ListClusters", api.ListClustersRequest()).clusters
    token = cluster.root_ca.join_tokens.worker
    healthy, *greedy = [await enrol(node.remote, token, Random(0)) for _ in range(workers + 1)]
    manager = psutil.Process(node.worker_pid("manager"))
    cap = manager.memory_info().data + ((budget_mib + 96) << 20)
    manager.rlimit(resource.RLIMIT_DATA, (cap, cap))
    accepted = 0
    async with contextlib.AsyncExitStack() as stack:
        stub = DispatcherStub(await stack.enter_async_context(dial_manager(node.remote, healthy)))
        session = stub.Session(api.SessionRequest(description={"hostname": "healthy"}))
        heartbeat = api.HeartbeatRequest(session_id=(await session.read()).session_id)
        for certificates in greedy:
            client = await stack.enter_async_context(connect(node.remote, certificates))
            for call in [
                client.call("Dispatcher/UpdateTaskStatus", prefix(SIZE)) for _ in range(150)
            ]:
                accepted += await client.upload(call, SIZE - 1)
            await client.sync()
            await stub.Heartbeat(heartbeat)
        assert workers + 2 == len(node.call("ListNodes", api.ListNodesRequest()).nodes)
    assert (budget_mib << 20) // SIZE == accepted
    assert manager.pid == node.worker_pid("manager")
    assert "MemoryError" not in node.log
    assert 1 == node.log.count("client exceeded a limit")
