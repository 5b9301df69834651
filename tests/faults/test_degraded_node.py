"""A worker whose disk fills up is reported everywhere, and recovers without help."""

import json
from urllib.request import urlopen

import pytest

from swarmd import api
from swarmd.errors import ExitStatus
from tests.support.faults.disks import fill, says_full
from tests.support.host.ports import free_port
from tests.support.nodes.cluster import RealNode, wait
from tests.support.servers.webhook import webhook

pytestmark = [pytest.mark.faults, pytest.mark.timeout(180)]


def test_full_worker_is_reported_and_gets_no_new_tasks(mount) -> None:
    disk, metrics = mount("size=24m"), f"127.0.0.1:{free_port()}"
    engine = "--engine-addr=supervisor://"
    with (
        webhook() as receiver,
        RealNode(engine, f"--listen-metrics={metrics}") as manager,
        RealNode(engine, "--hostname=full", state_dir=disk / "state") as worker,
    ):
        manager.run()
        manager.ctl("cluster", "update", f"--alert-webhook=http://{receiver.address}/")
        (cluster,) = manager.call("ListClusters", api.ListClustersRequest()).clusters
        worker.environment["SWARMD_JOIN_ADDR"] = manager.remote
        worker.environment["SWARMD_JOIN_TOKEN"] = cluster.root_ca.join_tokens.worker
        worker.run()
        old = manager.create_service("sleep", "1000", replicas=2)
        before = manager.wait_running(old, 2)

        def events() -> list[str]:
            return sorted(alert["event"] for alert in receiver.accepted if alert["node"] == "full")

        ballast = fill(disk)
        wait(lambda: ["node.degraded", "node.warning"] == events(), "the alerts")
        (row,) = (
            line for line in manager.ctl("node", "ls").stdout.splitlines() if " full " in line
        )
        assert "Degraded" in row
        assert says_full(row), row
        with urlopen(f"http://{metrics}/metrics", timeout=60) as reply:
            text = reply.read().decode()
        assert "swarm_nodes_degraded 1.0" in text
        assert 'swarm_node_problem{kind="storage",node="full"' in text

        def kinds() -> list[str]:
            status = json.loads(worker.swarmd("status", "--json").stdout)
            return [problem["kind"] for problem in status["problems"]]

        wait(lambda: ["storage", "disk-space"] == kinds(), "a report that needs no disk")
        assert ExitStatus.DEGRADED == worker.swarmd("status").returncode
        new = manager.create_service("sleep", "1000", replicas=2)
        manager.wait_running(new, 2)
        assert {manager.report["node_id"]} == {task.node_id for task in manager.tasks(new)}

        ballast.unlink()
        wait(lambda: 2 == events().count("node.problem-resolved"), "the resolved alerts")
        wait(lambda: ExitStatus.CLEAN == worker.swarmd("status").returncode, "the recovery")
        assert before == manager.running(old)
