"""A full disk fails the deployment of an artifact, and nothing else."""

import pytest

from swarmd.state.artifact_dirs import ArtifactDirs
from swarmd.state.state_dir import StateDir
from tests.support.nodes.cluster import wait
from tests.support.servers.artifact_server import tar_of

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def read_logs(node) -> str:
    result = node.ctl("service", "logs", "app")
    return result.stdout + result.stderr


def test_full_disk_leaves_the_old_release_running(node, mount, tmp_path):
    dirs, disk = ArtifactDirs(StateDir(node.state_dir)), mount("size=80m,mode=755")
    dirs.root.symlink_to(disk)
    node.run()
    run = {"run": b"#!/bin/sh\nexec sleep 10000\n"}
    (archive := tmp_path / "app.tar").write_bytes(tar_of(run))
    flags = (f"--artifact={archive}", "--update-monitor=100ms", "--timeout=120")
    service = node.ctl("service", "create", "--name=app", *flags, "host", "./run").stdout.strip()
    before = node.wait_running(service, 1)

    large = {"data": bytes(20 << 20)}
    for content, setup, cause in (
        (tar_of(run, large), "", "no space left on the disk"),  # while downloading
        (tar_of(run, large, compression="gz"), "", "no space left on the disk"),  # while unpacking
        (tar_of(run), "cat /dev/zero > data", "the setup command exited with 1"),
    ):
        archive.write_bytes(content)
        result = node.ctl("service", "update", *flags, f"--artifact-setup={setup}", "app")
        assert (1, True) == (result.returncode, cause in result.stderr), result.stderr
        assert before == node.running(service)
    wait(lambda: "No space left" in read_logs(node), "the output of the setup command")
