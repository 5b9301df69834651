"""A cluster of three managers that run without root."""

import os
import signal
import subprocess
import sys

import pytest

from tests.support.consistency import quorum
from tests.support.nodes.cluster import RealNode

NOBODY = 65534
AS_NOBODY = ["setpriv", f"--reuid={NOBODY}", f"--regid={NOBODY}", "--clear-groups"]
UNPRIVILEGED = AS_NOBODY if os.getuid() == 0 else []

pytestmark = pytest.mark.skipif(bool(quorum.skip_reason()), reason=quorum.skip_reason())


class UnprivilegedNode(RealNode):
    def __init__(self):
        super().__init__()
        if UNPRIVILEGED:
            os.chown(self.root, NOBODY, NOBODY)

    def argv(self, command="run", *options):
        return [*UNPRIVILEGED, *super().argv(command, *options)]


def test_managers_fail_over_and_repair_etcd_directories_of_older_releases():
    if subprocess.call([*UNPRIVILEGED, sys.executable, "-Ic", "import swarmd.cli"]):
        pytest.skip("the user nobody cannot read this checkout")
    with quorum.manager_cluster(3, lambda _: UnprivilegedNode()) as managers:
        leader = managers.leader
        follower = managers.others(leader)[0]
        service = follower.create_service("sleep", "1000", replicas=3, dir="/")
        follower.wait_running(service, 3)
        data = leader.state_dir / "etcd/data"
        directories = [data / "member/wal", data / "member", data]
        assert {path.stat().st_mode & 0o777 for path in directories} == {0o700}

        quorum.signal_all(quorum.host_pids(leader), signal.SIGKILL)
        assert managers.leader is not leader
        for path in directories:
            path.chmod(0o600)
        managers.wait_healthy()

        assert {path.stat().st_mode & 0o777 for path in directories} == {0o700}
        leader.wait_running(service, 3)
