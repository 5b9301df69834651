"""An upload stays on one manager, and reaches every node whichever manager leads."""

import os
import signal

import pytest

from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.support.cluster import wait
from tests.support.quorum import Managers

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def test_upload_to_a_follower_survives_the_loss_of_the_leader(managers: Managers, tmp_path):
    (tmp_path / "run").write_text("#!/bin/sh\nexec sleep 10000\n")
    holder = managers.followers[0]
    flags = ("--name=uploaded", "--replicas=0", "--replicas-max-per-node=1", "--detach")
    result = holder.ctl("service", "create", *flags, f"--artifact={tmp_path}/run", "host", "./run")
    assert 0 == result.returncode, result.stderr
    try:
        has_uploads = [ArtifactDirs(StateDir(n.state_dir)).uploads.exists() for n in managers.nodes]
        assert [node is holder for node in managers.nodes] == has_uploads

        leader = managers.leader
        os.kill(pid := leader.worker_pid("manager"), signal.SIGKILL)
        leader.wait_ready(without=pid)
        managers.wait_healthy()
        wait(lambda: holder.ctl("service", "scale", "-d", "uploaded=3").returncode == 0, "a write")
        holder.wait_running(result.stdout.strip(), 3)
    finally:
        holder.ctl("service", "rm", "uploaded")
