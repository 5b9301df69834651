"""Revisions that 0.7.0 has stored without their local builds.

The images are in Docker Engine, so tests/stored_data cannot contain them.
"""

import contextlib
import os
import subprocess

import psutil
import pytest

from tests.support.consistency.quorum import join_environment
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.servers.docker_engine import IMAGE
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
)

pytestmark = pytest.mark.timeout(400)
NAME = "127.0.0.1:1/upgraded"


def test_builds_of_0_7_are_rolled_back(dockerd, tmp_path):
    def build(version):
        base = client.create_container(IMAGE, "true")
        client.commit(base, NAME, "latest", changes=[f"ENV V={version}"])
        client.remove_container(base)

    def run(*args):
        command = [manager.root / "current/bin/swarmd", *args]
        variables = {"DOCKER_HOST": dockerd.address, "SWARMD_STATE_DIR": str(manager.state_dir)}
        environment = os.environ | manager.environment | variables
        result = subprocess.run(
            command, cwd=tmp_path, env=environment, capture_output=True, text=True, check=False
        )
        assert 0 == result.returncode, result.stdout + result.stderr
        return result.stdout

    def process():
        (pid,) = manager.settled().values()
        return psutil.Process(pid)

    (tmp_path / "compose.yml").write_text(
        f"{{name: shop, services: {{app: {{image: '{NAME}', command: sleep 1000,"
        " network_mode: host, stop_signal: SIGKILL, deploy: {update_config: {monitor: 1s},"
        " rollback_config: {monitor: 1s}, restart_policy: {delay: 0s}}}}}"
    )
    with contextlib.ExitStack() as stack:
        client = stack.enter_context(dockerd.client())
        manager = stack.enter_context(UpgradableNode("--engine-addr=supervisor://"))
        worker = stack.enter_context(UpgradableNode(f"--engine-addr={dockerd.address}"))
        source = check_out(RELEASES["0.7.0"], tmp_path / "source")
        old, new = (
            install_release(source, tmp_path / "old"),
            install_release(ROOT, tmp_path / "new"),
        )
        for node in (manager, worker):
            node.use(old)
        manager.start()
        token = manager.ctl("cluster", "join-token", "-q", "worker").stdout.strip()
        worker.environment |= join_environment(manager) | {"SWARMD_JOIN_TOKEN": token}
        worker.start()
        for version in (1, 2):
            build(version)
            run("deploy")
        build(3)
        stopped = process().pid
        for node in (manager, worker):
            assert 0 == node.swarmd("stop", "--tasks").returncode
        for node in (manager, worker):
            node.use(new)
            node.start()
        wait(lambda: set(manager.settled().values()) - {stopped}, "the program")
        assert process().environ()["V"] == "2"
        run("restart", "shop")
        history = ("service", "history", "--format={{.Revision}}", "shop_app")
        wait(lambda: "3" in manager.ctl(*history).stdout, "the record of the third build")
        wait(lambda: len(client.images("0.swarmd.invalid/*")) == 3, "the tags")
        before = process()
        client.prune_containers()
        client.prune_images()
        build(4)
        assert process() == before
        before.kill()
        wait(lambda: set(manager.settled().values()) - {before.pid}, "the replacement")
        assert process().environ()["V"] == "3"
        run("rollback", "--to=1", "shop")
        assert process().environ()["V"] == "1"
        run("rm", "shop")
        assert 0 == worker.swarmd("leave", "--force").returncode
        assert not client.images("0.swarmd.invalid/*")
