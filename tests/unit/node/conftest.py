"""Fixtures that run a node with fake subprocesses in a temporary state directory."""

import asyncio
import random

import pytest

from swarmd.config import NodeConfig
from swarmd.ipc.messages import NodeChanged, Ready
from swarmd.node.node import Dependencies, Node
from swarmd.supervision.template import Template
from swarmd.supervision.worker_restarts import Limits
from tests.fakes.child import FakeSpawn
from tests.fakes.clock import FakeClock


class NodeHarness:
    def __init__(self, state_dir, listen_engine_api=("none",), **config):
        self.clock = FakeClock()
        self.spawns = {"manager": FakeSpawn(), "agent": FakeSpawn()}
        template = Template({})
        template.close()
        self.node = Node(
            NodeConfig(
                hostname="host",
                state_dir=state_dir,
                listen_control_api=state_dir / "s",
                listen_engine_api=listen_engine_api,
                **config,
            ),
            Dependencies(
                clock=self.clock,
                random=random.Random(3),
                limits=Limits(failed_starts=1),
                template=template,
                spawner=lambda command, *_: self.spawns[command.argv[-1].removeprefix("workers.")],
            ),
        )

    async def child(self, name, number=1):
        return await self.spawns[name].wait_child(number)

    async def make_ready(self):
        """Start the first node of a cluster and make it ready."""
        await self.node.start()
        manager = await self.child("manager")
        manager.emit(NodeChanged("node-1", "cluster-1", "manager", "127.0.0.1:4242"))
        manager.emit(Ready())
        (await self.child("agent")).emit(Ready())
        await self.node.ready.wait()

    async def close(self):
        if self.node.started.is_set():
            self.node.kill()
            async with asyncio.timeout(60):
                await self.node.err()


@pytest.fixture
async def harness(tmp_path):
    harness = NodeHarness(tmp_path)
    yield harness
    await harness.close()


@pytest.fixture
async def joining(tmp_path):
    harness = NodeHarness(tmp_path, join_addr="10.0.0.1:4242")
    yield harness
    await harness.close()
