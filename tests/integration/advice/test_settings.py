"""Follow the advice in the messages about contexts, alerts, roles and the cluster's upkeep."""

import subprocess
from urllib.error import HTTPError
from urllib.request import urlopen

import pytest

from tests.integration.advice.steps import ctl, refusal, swarmd
from tests.support.faults.shifted_clock import ShiftedClock, ShiftedNode, skip_reason
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import wait
from tests.support.nodes.unix_users import User, open_to_users
from tests.support.servers.webhook import webhook


def test_context_that_exists_or_is_missing(node, tmp_path, monkeypatch):
    monkeypatch.setitem(node.environment, "XDG_CONFIG_HOME", str(tmp_path))
    create = "context create prod --host=ssh://node.invalid"
    ctl(node, create)
    assert "prod" in follow(node, refusal(node, "context use prd"), "swarmctl context ls")
    follow(node, refusal(node, create), "swarmctl context rm")
    ctl(node, create)


def test_alert_without_a_target_and_in_the_wrong_format(node):
    with webhook() as server:
        target = f"--alert-webhook=http://{server.address}/api/webhooks/1/token"
        follow(node, refusal(node, "alert test"), "swarmctl cluster update", target)
        server.status = 400
        follow(node, refusal(node, "alert test"), "swarmctl cluster update --alert-format")
        server.status = 200
        ctl(node, "alert test")
        assert "content" in server.accepted[-1]  # as Discord requires


def test_dashboard_link_that_was_used(node):
    link = ctl(node, "ui --print").split()[0]
    urlopen(link).close()
    with pytest.raises(HTTPError) as caught:
        urlopen(link)
    with caught.value as response:
        link = follow(node, response.read().decode(), "swarmctl ui", "--print").split()[0]
    urlopen(link).close()


def test_user_without_a_role(node):
    open_to_users(node)
    user = User(node, "games")
    refused = user.ctl("dial-stdio", "--socket", str(node.socket), "control")
    follow(node, refused.stdout + refused.stderr, "swarmctl role grant --user", ROLE="viewer")
    wait(lambda: user.ctl("service", "ls").returncode == 0, "access")

    other = User(node, "mail")
    follow(node, other.ctl("service", "ls").stderr, "swarmctl role grant", "viewer", "--user=mail")
    other.output("service", "ls")
    assert "mail" in follow(node, refusal(node, "role revoke --user=news"), "swarmctl role ls")


@pytest.mark.skipif(bool(skip_reason()), reason=skip_reason())
def test_warnings_about_an_old_cluster(tmp_path):
    clock = ShiftedClock(tmp_path)
    with ShiftedNode() as node:
        node.environment |= clock.environment
        node.run()
        swarmd(node, "stop")
        clock.shift((20 * 365 - 30) * 86400)  # The root certificate is valid for 20 years.
        node.run()

        def status():
            return subprocess.run(
                node.argv("status"),
                env=node.environment,
                capture_output=True,
                text=True,
                check=False,
            ).stdout

        wait(lambda: "no backup" in status() and "root CA certificate" in status(), "the warnings")
        follow(node, status(), "swarmctl backup", **{"cluster.backup": tmp_path / "backup"})
        wait(lambda: "no backup" not in status(), "the backup")
        follow(node, status(), "swarmctl ca rotate")
        wait(lambda: "root CA certificate" not in status(), "the new root")
