"""Once the obstacles to a downgrade are fixed as advised, 0.5.0 runs the remaining services."""

import asyncio

import pytest

from swarmd.ctl.client.connection import connect
from swarmd.ctl.servers.downgrades import find_obstacles
from swarmd.ctl.settings import Settings
from tests.support.manual.advice import follow
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

CREATE = "service create --update-monitor=1ms --name"


@pytest.mark.timeout(300)
def test_advice_clears_each_obstacle(tmp_path):
    old = install_release(check_out(RELEASES["0.5.0"], tmp_path / "source"), tmp_path / "old")
    (tmp_path / "plain").write_text("A=1\nB=1\n")
    (tmp_path / "expanded").write_text("A=1\nB=${A}\n")

    def ctl(words):
        result = node.ctl(*words.split())
        assert result.returncode == 0, result.stderr
        return result.stdout

    def obstacles(version):
        async def find():
            async with connect(Settings(socket=str(node.socket))) as control:
                return await find_obstacles(control, version)

        return asyncio.run(find())

    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        ctl(f"secret create app {tmp_path}/plain")
        ctl(f"{CREATE} web --replicas=2 --data-directory --secret-env-file=app host sleep 1d")
        assert obstacles("0.4.0") == ["service web uses secret_env_file: remove it"]
        switch_release(node, install_release(ROOT, tmp_path / "new"))
        assert obstacles("0.5.0") == []

        ctl(f"{CREATE} db --data-name=files host sleep 1d")
        ctl(f"secret update app {tmp_path}/expanded")
        ctl("stop web.2")
        proxy = "proxy enable --constraint=node.role==worker --trusted-proxy=127.0.0.1"
        node.ctl(*proxy.split(), "--proxy-protocol")  # it is stored, but no node opens the ports
        data, variables, replica, protocol = obstacles("0.5.0")
        follow(node, data, "swarmd stop")
        assert "replica web.2 would start again: start it" in replica
        ctl("start web.2")
        assert "update secret app with plain" in variables
        ctl(f"secret update app {tmp_path}/plain")
        follow(node, protocol, "swarmctl proxy enable --no-proxy-protocol", status=1)
        assert obstacles("0.5.0") == []

        running = node.settled()
        switch_release(node, old)
        assert node.settled() == running
        assert ctl("exec web.1 printenv B") == "1\n"
        follow(node, obstacles("0.4.0")[-1], "swarmctl proxy disable")
        assert len(obstacles("0.4.0")) == 1
