"""Service changes and removals with a node of 0.6.0, before an upgrade and after a downgrade."""

import pytest

from tests.integration.outcomes.shop import Shop
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    RELEASES,
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)


@pytest.mark.timeout(400)
def test_commands_work_with_the_manager_and_the_data_of_either_release(tmp_path):
    old = install_release(check_out(RELEASES["0.6.0"], tmp_path / "source"), tmp_path / "old")
    new = install_release(ROOT, tmp_path / "new")
    with UpgradableNode("--engine-addr=supervisor://") as node:
        node.use(old)
        node.start()
        shop = Shop(node)
        shop.file("broken-web-3").touch()
        for following in (new, old):
            for line, status, releases in (
                ("service update --env-add RELEASE=2 shop_web", 0, [2, 2]),
                ("service update --env-add RELEASE=3 shop_web", 1, [2]),
                ("service scale shop_web=3", 0, [2, 2]),
                ("rollback web", 0, [2, 2, 2]),
                ("service run shop_migrate", 0, [2, 2, 2]),
                ("rm shop", 0, []),
                ("deploy", 0, [1, 1]),
            ):
                shop.run(line, status)
                assert releases == shop.releases(), line
            switch_release(node, following)
        assert 3 == len(node.ctl("deployment", "ls", "--quiet").stdout.split())
        assert 0 == node.ctl("rm", "shop").returncode
