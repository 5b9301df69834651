"""The daily commands with a node of 0.5.0, and their stored data after a downgrade."""

import re

import pytest

from tests.support.cluster import RealNode
from tests.support.paths import ROOT
from tests.support.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)
from tests.support.shell import Shell

COMPOSE = """
services:
  web:
    image: host
    network_mode: host
    command: sleep 1d
    deploy: {replicas: 2, update_config: {monitor: 100ms}}
"""


@pytest.mark.timeout(240)
def test_commands_before_and_after_the_upgrade(tmp_path):
    old = install_release(check_out(RELEASES["0.5.0"], tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        shell = Shell(node, tmp_path / "shop")
        shell.directory.mkdir()
        (shell.directory / "compose.yml").write_text(COMPOSE)
        shell.run("deploy")
        assert re.match(r"No problems.*\n\n.*\nshop_web +running +2/2", shell.run("status --check"))
        assert "finish the upgrade with `swarmd restart`" in shell.run("stop web", 1)
        assert "Decisions" in shell.run("explain web")
        for words in ("stop shop_web", "start shop_web", "restart shop_web", "restart shop_web.1"):
            before = node.settled()
            assert RealNode.ctl(node, "service", *words.split()).returncode == 0
            assert node.settled() != before

        switch_release(node, new)
        assert "an unknown directory" in shell.run("deploy", 1)
        assert re.search("deployed +shop_web +revision 1", shell.run("explain web"))
        for line in ("deploy --name shop", "restart shop", "stop web.2"):
            shell.run(line)

        switch_release(node, old)
        assert len(node.settled()) == 2, "0.5.0 starts a stopped replica again"
        for words in ("deployment ls", "explain shop_web", "stack history shop", "stack stop shop"):
            assert node.ctl(*words.split()).returncode == 0
        assert "swarmd is stopped" in shell.run("stop")
