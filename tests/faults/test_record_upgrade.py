"""States and working releases on the data of 0.5.0, which has no records."""

import pytest

from tests.support.nodes.cluster import RealNode
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)


@pytest.mark.timeout(240)
def test_new_replica_gets_the_running_release_after_an_upgrade(tmp_path):
    old = install_release(check_out(RELEASES["0.5.0"], tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    job = "service create --name=migrate --mode=replicated-job"

    def ctl(words):
        result = node.ctl(*words.split())
        assert result.returncode == 0, result.stderr
        return result.stdout

    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        ctl(f"{job} host true")
        ctl("service create --name=web --update-monitor=100ms -e V=1 host sleep 999")
        ctl("service update --env-add=V=2 --depends-on=migrate=completed web")
        ctl("service update --env-add=V=3 web")
        ctl("service rm migrate")
        ctl(f"{job} -d host sleep 999")
        ctl("service update -d --env-add=V=4 web")
        assert "(another release)" in RealNode.ctl(node, "service", "ps", "web").stdout

        switch_release(node, new)
        ctl("service scale web=2")
        assert ctl("service ps web").count("(revision 3)") == 2
        ctl("service rollback web")

        switch_release(node, old)
        ctl("service scale web=1")
        assert "web 1/1" in node.ctl("service", "ls", "--format={{.Name}} {{.Replicas}}").stdout
