"""A stack with a migration and a rotated secret across upgrades from and downgrades to 0.4.0."""

import json

import pytest

from tests.integration.deployments.stacks import ctl, served, write_release
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from tests.support.versions.releases import (
    UpgradableNode,
    check_out,
    install_release,
    switch_release,
)

pytestmark = pytest.mark.timeout(300)


def release(directory, version, migration="true"):
    command, file = write_release(directory, version, migration), directory / f"{version}.json"
    stack = json.loads(file.read_text()) | {"secrets": {"key": {"file": "key"}}}
    script = "echo $$V$$(cat $$CREDENTIALS_DIRECTORY/key) >> served; exec sleep 1000"
    stack["services"]["web"] |= {"secrets": ["key"], "command": ["sh", "-c", script]}
    file.write_text(json.dumps(stack))
    return f"{command} shop"


def test_working_release_and_secret_survive_upgrades_and_downgrades(tmp_path):
    def expect(command, started):
        (tmp_path / "served").write_text("")
        ctl(node, command)
        wait(lambda: served(tmp_path), "a new replica")
        assert {started} == set(served(tmp_path))

    def rotation(value):
        (tmp_path / "key").write_text(value)
        return f"secret update shop_key {tmp_path}/key"

    with UpgradableNode() as node:
        old = install_release(check_out("0b20e5c0", node.root / "source"), node.root / "old")
        new = install_release(ROOT, node.root / "new")
        node.use(old)
        node.start()
        (tmp_path / "key").write_text("a")
        expect(release(tmp_path, 1), "1a")
        expect(rotation("b"), "1b")

        switch_release(node, new)
        node.use(old)  # only the client
        ctl(node, release(tmp_path, 2, "false"), 1)
        expect("service scale shop_web=2", "1b")
        assert "swarmd rollback shop" in ctl(node, rotation("c"), 1).stderr
        ctl(node, "stack rollback shop")
        expect(rotation("c"), "1c")

        switch_release(node, old)
        node.use(new)  # only the client, whose rejection this manager cannot record
        expect(release(tmp_path, 3), "3c")
        ctl(node, f"stack deploy -c {tmp_path}/key shop", 1)
        ctl(node, "stack rollback shop")
        ctl(node, release(tmp_path, 4, "false"), 1)

        switch_release(node, new)  # the job's record still names release 1
        expect("service scale shop_web=3", "3c")
