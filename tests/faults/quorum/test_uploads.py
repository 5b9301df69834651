"""Uploads are copied to every manager, and survive the loss of the one that received them."""

import json
import os
import signal
from pathlib import Path

import pytest

from swarmd import api
from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.support.consistency.quorum import (
    host_pids,
    join_environment,
    manager_cluster,
    signal_all,
    skip_reason,
)
from tests.support.faults.disks import tmpfs_mounts
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait

pytestmark = [
    pytest.mark.faults,
    pytest.mark.timeout(400),
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
]


def named(number: int) -> RealNode:
    return RealNode(f"--hostname=m{number}")


def deploy(node: RealNode, directory: Path, name: str, *flags: str) -> str:
    """Create a service without replicas from an upload of several chunks, and return its ID."""
    (directory / name).write_text(f"#!/bin/sh\nexec sleep 10000\n# {os.urandom(1 << 20).hex()}\n")
    flags += (f"--name={name}", "--replicas=0", "--detach", f"--artifact={directory / name}")
    result = node.ctl("service", "create", *flags, "host", f"./{name}")
    assert 0 == result.returncode, result.stderr
    return result.stdout.strip()


def listed(node: RealNode, name: str) -> dict[str, str]:
    lines = node.ctl("upload", "ls", "--format=json").stdout.splitlines()
    return next((row for row in map(json.loads, lines) if row["Name"] == name), {})


def wait_copies(node: RealNode, name: str, copies: str) -> None:
    wait(lambda: listed(node, name).get("Copies") == copies, f"{copies} copies of {name}", 120)


def uploads_of(node: RealNode) -> Path:
    return ArtifactDirs(StateDir(node.state_dir)).uploads


def test_upload_survives_the_leader_that_received_it(tmp_path):
    with manager_cluster(3, named) as managers, RealNode("--hostname=fresh") as fresh:
        leader = managers.leader
        survivor, pids = managers.others(leader)[0], host_pids(leader)
        service = deploy(leader, tmp_path, "first", "--constraint=node.hostname==fresh")
        signal_all(pids, signal.SIGKILL)
        (upload,) = uploads_of(leader).iterdir()
        partial = upload.rename(upload.with_suffix(".part"))
        managers.wait_replaced(leader)
        wait(lambda: survivor.ctl("service", "scale", "-d", "first=1").returncode == 0, "a write")
        cluster = survivor.call("ListClusters", api.ListClustersRequest()).clusters[0]
        fresh.environment |= join_environment(survivor)
        fresh.environment["SWARMD_JOIN_TOKEN"] = cluster.root_ca.join_tokens.worker
        fresh.run()
        survivor.wait_running(service, 1)
        wait_copies(survivor, "first", "2/3")
        assert listed(survivor, "first")["Status"].endswith(": unreachable")

        deploy(survivor, tmp_path, "second")
        leader.run()
        assert 0 == survivor.ctl("node", "promote", "fresh").returncode
        for name in ("first", "second"):
            wait_copies(survivor, name, "4/4")
        assert "complete" == listed(survivor, "first")["Status"]
        assert not partial.exists()


@pytest.fixture
def holder_and_full(tmp_path):
    """Two managers, of which the second has no room for a copy of the upload `app`."""
    if os.getuid() != 0:
        pytest.skip("requires root to mount a small disk")
    with tmpfs_mounts() as mount, manager_cluster(2, named) as managers:
        holder, full = managers.nodes
        uploads_of(full).parent.symlink_to(mount("size=100m"))
        deploy(holder, tmp_path, "app")
        wait(lambda: "m1: no space left" in listed(full, "app").get("Status", ""), "the cause")
        yield holder, full


def test_full_disk_is_reported_and_prevents_demotion_of_the_only_holder(holder_and_full, tmp_path):
    holder, full = holder_and_full
    wait(lambda: "is on 1 of 2 managers" in full.ctl("cluster", "inspect").stdout, "a warning")
    for result in (full.ctl("node", "demote", "m0"), holder.swarmd("leave")):
        assert 0 != result.returncode
        assert "it has the only copy of upload app" in result.stderr
    result = full.ctl("backup", "--include-uploads", str(tmp_path / "backup"))
    assert (0, True) == (result.returncode, " 1 upload," in result.stderr), result.stderr

    uploads_of(full).parent.unlink()
    wait_copies(full, "app", "2/2")
    wait(lambda: "upload" not in full.ctl("cluster", "inspect").stdout, "no warning")
    assert 0 == full.ctl("node", "demote", "m0").returncode


def test_demotion_of_the_only_holder_can_be_forced(holder_and_full):
    holder, full = holder_and_full
    follow(full, full.ctl("node", "demote", "m0").stderr, "swarmctl node demote --force")
    wait(lambda: holder.report.get("role") == "worker", "the demotion")
