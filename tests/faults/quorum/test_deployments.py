"""A deployment outlives its client and its leader."""

import json
import signal

import pytest

from tests.integration.deployments.stacks import ctl, served, spawn, write_release
from tests.support.consistency.quorum import Managers, host_pids, signal_all
from tests.support.nodes.cluster import wait

pytestmark = [pytest.mark.faults, pytest.mark.timeout(300)]

# It waits for the file go-VERSION. Version 2 then fails.
MIGRATION = (
    "echo start-$$V >> steps; until test -e go-$$V; do sleep 0.05; done; rm go-$$V;"
    " echo end-$$V >> steps; test $$V != 2"
)


def test_rollback_ends_without_its_client_and_two_leaders(managers: Managers, tmp_path):
    def steps():
        return (tmp_path / "steps").read_text().split()

    def replace_leader():
        leader = managers.leader
        signal_all(host_pids(leader), signal.SIGKILL)
        managers.wait_replaced(leader)
        managers.wait_healthy()

    def deploy(version):
        repeats = {"x-swarmd": {"skip_on_rollback": False}}  # This holds the rollback open.
        return write_release(tmp_path, version, MIGRATION, user="root", **repeats)

    node = managers.nodes[0]
    (tmp_path / "go-1").touch()
    ctl(node, f"{deploy(1)} shop")
    try:
        with spawn(node, f"{deploy(2)} --rollback-on-failure shop") as client:
            try:
                wait(lambda: "start-2" in steps(), "the migration")
            finally:
                client.kill()
        replace_leader()
        (tmp_path / "go-2").touch()
        wait(lambda: steps().count("start-1") == 2, "the rollback")
        replace_leader()
        refused = ctl(node, "stack stop --lock-timeout 0 shop", 1)
        assert "is still running, so no service was changed" in refused.stderr

        (tmp_path / "go-1").touch()
        result = json.loads(ctl(node, "deployment attach --format json shop", 1).stdout)
        assert ("rolled back", 1) == (result["State"], result["RestoredRevision"])
        assert result["Cause"].endswith("exited with 1")
        assert ["start-1", "end-1", "start-2", "end-2", "start-1", "end-1"] == steps()
        assert ["1"] == served(tmp_path)
    finally:
        managers.wait_healthy()
        ctl(node, "stack rm --detach=false shop")
