"""The dashboard of a cluster whose leader runs the previous version, in a real Chromium."""

import shutil

import pytest

from tests.integration.deployments.stacks import ctl, write_release
from tests.support.consistency.quorum import host_pids, join_environment, suspend
from tests.support.nodes.cluster import RealNode
from tests.support.servers.browser import browser, skip_reason
from tests.support.servers.dashboard import (
    card,
    confirm,
    enable_dashboard,
    open_dashboard,
    press_button,
    row,
    wait_text,
)
from tests.support.versions.releases import LAST_RELEASE, UpgradableNode, check_out, install_release

pytestmark = [
    pytest.mark.interop,
    pytest.mark.skipif(bool(skip_reason()), reason=skip_reason()),
    pytest.mark.skipif(not shutil.which("etcd"), reason="not installed: etcd"),
    pytest.mark.timeout(300),
]
ENGINE = "--engine-addr=supervisor://"


def test_previous_leader_and_lost_quorum(tmp_path):
    with UpgradableNode(ENGINE, "--hostname=old") as old, RealNode(ENGINE) as new:
        old.use(install_release(check_out(LAST_RELEASE, old.root / "source"), old.root / "old"))
        old.start()
        ctl(old, f"{write_release(tmp_path, 1)} shop")
        enable_dashboard(new)
        new.environment |= join_environment(old)
        new.run()
        with browser() as page:
            open_dashboard(page, new)
            wait_text(page, card("shop"), ".latest", "succeeded$")
            wait_text(page, row("shop_web"), ".memory", "MiB$")
            wait_text(page, "document", "#totals", "^2 nodes · 2 services · 1 replica running$")
            wait_text(page, "document", "#managers", "old leader")

            ctl(old, f"{write_release(tmp_path, 2)} shop")
            page.click(".history summary")
            press_button(page, "Roll back", ".history")
            assert "no preview" in page.text("#changes")
            confirm(page)
            wait_text(page, card("shop"), ".latest", "^Revision 3: stack rollback to 1")

            with suspend(host_pids(old)):
                wait_text(page, "document", "#problems", "^This node cannot reach a manager")
                assert page.run(f"Boolean({row('shop_web')}.closest('.stale'))")
            page.wait("!document.querySelector('.stale')", 90)
            wait_text(page, card("shop"), ".latest", "succeeded$")
