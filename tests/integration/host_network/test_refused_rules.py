"""A node whose rules nft refuses reports the error everywhere, and starts no exposed task."""

import pytest

from tests.support.network.two_hosts import sh
from tests.support.nodes.cluster import wait

ERROR = "syntax error"


def create(site, name, *args):
    placement = f"--constraint=node.id=={site.second.id}"
    return site.first.ctl("service", "create", f"--name={name}", placement, *args)


def test_error_appears_in_every_command(site, tmp_path):
    node, alerts, started = site.second, tmp_path / "alerts", tmp_path / "started"
    alerts.touch()
    command = f'echo "$SWARMD_ALERT_EVENT $SWARMD_ALERT_TEXT" >>{alerts}'
    site.ctl("cluster", "update", f"--alert-command={command}")
    with node.refusing_rules("sw-vxlan"):
        sh(node, "nft flush ruleset")
        wait(lambda: ERROR in site.ctl("node", "ls"), "the problem")
        program = ("host", "sh", "-c", f"touch {started}; exec sleep 1d")
        result = create(site, "late", "--network=back", "--timeout=12", *program)
        assert "late: waiting: network back: cannot install isolation rules" in result.stderr

        assert "Degraded" in site.ctl("node", "ls")
        for name, status in (("status", 4), ("doctor", 1)):
            result = node.swarmd(name)
            assert (status, True) == (result.returncode, ERROR in result.stdout), result.stdout
        assert "cannot load the table inet swarmd-filter" in result.stdout
        assert ERROR in site.ctl("explain", "late").partition("Errors:\n")[2].splitlines()[0]
        wait(lambda: ERROR in alerts.read_text().partition("node.degraded")[2], "the alert")
        assert not started.exists()
    wait(started.exists, "the task")
    wait(lambda: ERROR not in site.ctl("node", "ls"), "the recovery")
    site.ctl("service", "rm", "late")


def test_host_process_waits_if_only_its_own_rules_are_refused(site, tmp_path):
    started = tmp_path / "started"
    with site.second.refusing_rules("socket cgroupv2"):
        create(site, "own", "--detach", "--network=back", "host", "touch", str(started))
        wait(lambda: started.exists() or ERROR in site.ctl("explain", "own"), "the error")
        assert not started.exists()
    wait(started.exists, "the task")
    site.ctl("service", "rm", "own")


@pytest.mark.parametrize(
    ("name", "action"),
    [
        ("sw-lead", "configure the routing mesh"),
        ("sw-services", "configure virtual IPs"),
        ("sw-chosen", "install DNS redirect rules"),
    ],
)
def test_each_loop_reports_its_failure(site, name, action):
    with site.first.refusing_rules(name):
        sh(site.first, "nft flush ruleset")
        wait(lambda: f"network: failed to {action}" in site.first.problems(), "the problem")
        wait(lambda: ERROR in site.ctl("explain", "web"), "the problem of a node without the task")
        assert ERROR in site.first.ctl("service", "update", "--update-monitor=1ms", "web").stderr
