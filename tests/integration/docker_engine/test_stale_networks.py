"""A record that the engine keeps after it has failed to restore a network."""

import contextlib
import re
from pathlib import Path

import pytest

from tests.support.servers.docker_engine import docker_daemon, docker_engine
from workers.agent.executors import AttachedNetwork
from workers.agent.executors.errors import ExecutorError

pytestmark = pytest.mark.timeout(240)

NETWORK = AttachedNetwork(
    id="abcdefgh",
    name="front",
    address="10.9.0.3",
    bridge="swb1",
    subnet="10.9.0.0/24",
    gateway="10.9.0.2",
    mtu=1450,
    is_internal=False,
    is_ingress=False,
)


async def test_error_names_a_repair_that_works(state_dir):
    async def create_network():
        async with docker_engine(daemon, state_dir) as engine:
            await engine.executor._networks.ensure(NETWORK)

    with docker_daemon() as daemon:
        await create_network()
        daemon.stop()
        daemon.run_in_network("sh", "-c", "ip link del swb1; ip link add swb1 type veth")
        daemon.start()  # cannot restore the network
        with contextlib.closing(daemon.client()) as client:
            client.prune_networks()
        daemon.stop()
        daemon.run_in_network("sh", "-c", "ip link del swb1 || true")
        daemon.start()
        with pytest.raises(ExecutorError, match="stale record of network front") as raised:
            await create_network()
        daemon.stop()
        Path(re.search(r"delete (\S+)", str(raised.value))[1]).unlink()
        daemon.start()
        await create_network()
