"""Tasks keep their ports and leases between 0.3.0 and the releases with a runtime directory."""

import os
import signal
from pathlib import Path

import pytest

from swarmd import api
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def create(node: UpgradableNode, name: str, *flags: str) -> None:
    result = node.ctl("service", "create", f"--name={name}", *flags, "host", "sleep", "1000")
    assert 0 == result.returncode, result.stderr


def ports(node: UpgradableNode) -> list[bytes]:
    variables = (
        variable
        for pid in node.task_processes()
        for variable in Path(f"/proc/{pid}/environ").read_bytes().split(b"\0")
    )
    return [variable for variable in variables if variable.startswith(b"PORT=")]


def test_upgrade_and_rollback_keep_tasks_ports_and_leases() -> None:
    with UpgradableNode() as node:
        old = install_release(check_out("824e1bbc", node.root / "source"), node.root / "old")
        new = install_release(ROOT, node.root / "new")
        node.use(old)
        node.start()
        create(node, "port0", "--auto-port")
        create(node, "leased0", "--node-loss=at-most-one")
        for number, release in enumerate((new, old, new), 1):
            before = node.running()
            switch_release(node, release)
            create(node, f"port{number}", "--auto-port")
            create(node, f"leased{number}", "--node-loss=at-most-one")
            assert before.items() <= node.running().items()
            crashed, pid = next(iter(before.items()))
            os.kill(pid, signal.SIGKILL)
            pids = node.wait_running("", 2 * number + 2, exclude={crashed})
            assert set(pids.values()) == node.task_processes().keys()
            assert number + 1 == len(set(ports(node)))


@pytest.mark.parametrize("older", ["manager", "worker"])
def test_lease_is_renewed_between_releases(older: str) -> None:
    with UpgradableNode() as manager, UpgradableNode() as worker:
        old = install_release(check_out("824e1bbc", manager.root / "source"), manager.root / "old")
        new = install_release(ROOT, manager.root / "new")
        manager.use(old if older == "manager" else new)
        worker.use(old if older == "worker" else new)
        manager.start()
        (cluster,) = manager.call("ListClusters", api.ListClustersRequest()).clusters
        token = cluster.root_ca.join_tokens.worker
        worker.options = (f"--join-addr={manager.remote}", f"--join-token={token}")
        worker.start()
        create(manager, "leased", "--node-loss=at-most-one", "--constraint=node.role==worker")
        tasks = manager.running()
        lease = worker.state_dir / "worker/leases" / next(iter(tasks))
        (lease,) = lease.parent.glob(f"{lease.name}*")
        deadline = lease.stat().st_mtime
        wait(lambda: lease.stat().st_mtime > deadline, "a renewal")
        assert set(tasks.values()) == worker.task_processes().keys()
