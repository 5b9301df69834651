"""Services stored by 0.2.0 get a history, and 0.2.0 does not continue a canary update."""

import pytest

from tests.support.nodes.cluster import RealNode, wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]


def test_history_and_canary_survive_an_upgrade_and_a_downgrade():
    with UpgradableNode("--hostname=one") as node:

        def ctl(command):
            result = node.ctl(*command.split())
            assert result.returncode == 0, result.stderr
            return result.stdout

        def versions():
            running = node.running(web)
            return sorted(
                task.spec.container.env[0] for task in node.tasks(web) if task.id in running
            )

        old = install_release(check_out("1ac778c", node.root / "source"), node.root / "old")
        new = install_release(ROOT, node.root / "new")
        node.use(old)
        node.start()
        flags = "--name web --replicas 3 -e V=1 --update-monitor 100ms --rollback-monitor 100ms"
        web = ctl(f"service create {flags} host sleep 999").strip()

        switch_release(node, new)
        ctl("service update --canary 1 -e V=2 web")
        running = node.running(web)

        switch_release(node, old)
        ctl("service create --name other --update-monitor 100ms host sleep 999")
        assert running == node.running(web)  # the orchestrator has run by now

        switch_release(node, new)
        history = ctl("service history --format {{.Revision}}:{{.Action}} web")
        assert ["1:not recorded", "2:canary"] == history.splitlines()
        assert ["V=1", "V=1", "V=2"] == versions()
        ctl("service rollback -d --to 1 web")
        wait(lambda: versions() == ["V=1"] * 3, "the first revision")


def test_manager_without_comparisons_gets_each_changed_secret(tmp_path):
    def deploy(value):
        (tmp_path / "key").write_text(value)
        result = RealNode.ctl(node, "stack", "deploy", "-d", "-c", f"{tmp_path}/app.yml", "app")
        assert result.returncode == 0, result.stderr
        return sorted(RealNode.ctl(node, "secret", "ls", "--format={{.Name}}").stdout.split())

    (tmp_path / "app.yml").write_text(
        "services: {web: {image: host, command: sleep 999, network_mode: host, secrets: [key]}}\n"
        "secrets: {key: {file: key}}"
    )
    with UpgradableNode() as node:
        node.use(install_release(check_out("1ac778c", node.root / "source"), node.root / "old"))
        node.start()
        assert ["app_key"] == deploy("one") == deploy("one")
        assert ["app_key", "app_key.2"] == deploy("two") == deploy("two")
