"""Managers on a network with high latency and packet loss."""

import contextlib

import pytest

from tests.support.consistency.quorum import manager_cluster, node_id, skip_reason
from tests.support.network.networks import Lan, NetNode, lan

pytestmark = [
    pytest.mark.faults,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason() or ""),
    pytest.mark.timeout(300),
]

# The settings that docs/cluster/failures.md recommends for slow networks.
_TICKS = ("--heartbeat-tick=0.5", "--election-tick=5")
_DELAY_SECONDS = 0.2
_LOSS = 0.05


def test_recommended_ticks_keep_leader_stable() -> None:
    with lan() as net, manager_cluster(3, lambda _: make_node(net)) as managers:
        leader = node_id(managers.leader)
        with managers.load(timeout=60) as load:
            with contextlib.ExitStack() as stack:
                for node in managers.nodes:
                    assert isinstance(node, NetNode)
                    stack.enter_context(net.slow(node.host, _DELAY_SECONDS, _LOSS))
                load.wait_written(15)
                assert leader == managers.leader_id
            load.wait_written(15)
        load.check()


def make_node(net: Lan) -> NetNode:
    host = net.host()
    return NetNode(host, f"--advertise-remote-api={host.address}", *_TICKS)
