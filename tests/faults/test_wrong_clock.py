"""Real nodes under a clock that is wrong at creation, at boot, or for a while."""

import json
import os
import signal
import time

import pytest

from swarmd import api
from swarmd.security.certificates import NodeCertificates
from swarmd.state.state_dir import StateDir
from tests.support.faults.shifted_clock import ShiftedClock, ShiftedNode, skip_reason
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [pytest.mark.faults, pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())]
YEAR = 365 * 86400


def to_1970() -> int:
    return 10 - int(time.time())


def swarmctl(node: RealNode, *arguments: str) -> str:
    """Run swarmctl under the node's clock."""
    result = node.ctl_process(*arguments)
    assert 0 == result.returncode, result.stderr
    return result.stdout


def crash_and_wait(node: RealNode, service: str) -> None:
    """Kill the task and wait for the manager to replace it, which needs a session."""
    ((task, pid),) = node.wait_running(service, 1).items()
    os.kill(pid, signal.SIGKILL)
    node.wait_running(service, 1, exclude={task})


def test_one_server_works_at_any_time(tmp_path):
    clock = ShiftedClock(tmp_path)
    with ShiftedNode() as node:
        node.environment |= clock.environment
        clock.shift(YEAR)
        node.run()
        service = node.create_service("sleep", "1000")
        for seconds in (0, 50 * YEAR):
            clock.shift(seconds)
            crash_and_wait(node, service)

        old = node.running(service)
        assert 0 == node.swarmd("stop", "--tasks").returncode
        clock.shift(to_1970())
        node.run()
        node.wait_running(service, 1, exclude=old)
        swarmctl(node, "service", "create", "--name=new", "host", "sleep", "1000")
        swarmctl(node, "service", "update", "--env-add=A=1", "--update-monitor=10ms", "new")
        findings = json.loads(node.swarmd("doctor", "--json").stdout)
        (finding,) = (finding for finding in findings if finding["check"] == "tls")
        assert "root CA certificate is not valid until" in finding["message"]
        assert "the time on this host is 1970-01-01" in finding["message"]

        clock.shift(0)
        crash_and_wait(node, service)


def test_cluster_from_wrong_clocks_recovers_without_a_token(tmp_path):
    clock = ShiftedClock(tmp_path)
    clock.shift(YEAR)
    with ShiftedNode() as manager, ShiftedNode() as worker:
        for node in (manager, worker):
            node.environment |= clock.environment
        manager.run()
        (cluster,) = manager.call("ListClusters", api.ListClustersRequest()).clusters
        token = cluster.root_ca.join_tokens.worker
        worker.options = (f"--join-addr={manager.remote}", f"--join-token={token}")
        worker.run()
        assert 0 == worker.swarmd("stop").returncode

        clock.shift(0)
        worker.options = ()
        worker.spawn()
        state_dir = StateDir(worker.state_dir)
        wait(lambda: NodeCertificates.load(state_dir).is_valid(time.time()), "a certificate", 90)
        node_id = NodeCertificates.load(state_dir).identity.node_id
        placement = {"constraints": [f"node.id=={node_id}"]}
        manager.wait_running(
            manager.create_service("sleep", "99", task={"placement": placement}), 1
        )
