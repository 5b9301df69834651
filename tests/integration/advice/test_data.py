"""Follow the advice in the messages about data directories."""

import os
import subprocess

import pytest

from tests.integration.advice.steps import ctl, refusal, wait_output, wait_replicas
from tests.integration.data.cluster import create, directory, join, listed, wait_starts
from tests.support.faults.disks import tmpfs_mounts
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait


@pytest.fixture(scope="module")
def other(node):
    with RealNode("--hostname=two", "--engine-addr=supervisor://") as other:
        join(other, node)
        yield other


def wait_advice(node, name, text):
    return wait_output(node, f"service ps --no-trunc --format {{{{.Error}}}} {name}", text)


def test_moving_back_to_a_stale_copy(node, other):
    create(node, "db", on="one")
    ctl(node, "data move db.1 two")
    wait_starts(other, "db", "one", "two")
    follow(node, refusal(node, "data move db.1 one"), "swarmctl data rm")
    ctl(node, "data move db.1 one")
    wait_starts(node, "db", "one", "two", "one")


def test_deleting_data_that_is_in_use(node, other):
    create(node, "used", on="two")
    follow(node, refusal(node, "data rm used.1 two"), "swarmd stop")
    ctl(node, "data rm used.1 two")
    assert not directory(other, "used").exists()


def test_data_on_a_node_that_the_service_excludes(node, other):
    create(node, "moved", on="two")
    wait_starts(other, "moved", "two")
    ctl(node, "service rm moved")
    create(node, "moved", "--detach", "--constraint=node.hostname==one")
    follow(node, wait_advice(node, "moved", "data move"), "swarmctl data move", NODE="one")
    wait_starts(node, "moved", "two", "one")


def test_directory_that_is_marked_as_stale(node, other):
    create(node, "stale", on="two")
    wait_starts(other, "stale", "two")
    directory(other, "stale").with_suffix(".stale").touch()
    ctl(node, "service update --force --detach stale")
    wait_advice(node, "stale", "is stale on two")
    wait(lambda: listed(node, "stale") == {"two": "stale"}, "the report")
    move = "data move --no-copy stale.1 two"
    assert "stale" in follow(node, refusal(node, move), "swarmctl data ls")
    ctl(node, f"{move} --allow-stale")
    wait_replicas(node, "stale", "1/1")
    wait(lambda: listed(node, "stale") == {"two": "current"}, "the current copy")


def test_moving_a_replica_that_is_not_pinned(node, other):
    ctl(node, "service create --name=loose --update-monitor=1ms host sleep 1000")
    move = "data move --no-copy loose.1 two"
    follow(node, refusal(node, move), "swarmctl service update --pin")
    ctl(node, move)
    wait_output(node, "service ps -f desired-state=running --format {{.Node}} loose", "two")


@pytest.mark.skipif(os.getuid() != 0, reason="requires root")
def test_disk_that_is_not_mounted(node, other):
    path = directory(other, "disk")
    path.mkdir(parents=True)
    with tmpfs_mounts() as tmpfs:
        subprocess.run(["mount", "--bind", tmpfs("mode=755"), path], check=True)
        try:
            create(node, "disk", on="two")
            wait_starts(other, "disk", "two")
            ctl(node, "service stop disk")
        finally:
            subprocess.run(["umount", "--lazy", path], check=True)
    ctl(node, "service start --detach disk")
    error = wait_advice(node, "disk", "is not mounted")
    ctl(node, "service stop disk")
    follow(node, error, "swarmctl data move --empty", NODE="two")
    ctl(node, "service start disk")
    wait_starts(other, "disk", "two")


def test_program_that_fails_on_the_target(node, other):
    check = '--health-cmd=echo "$DATA_DIRECTORY" | grep -F ' + str(node.root)
    create(node, "back", check, "--health-interval=200ms", "--health-retries=1", on="one")
    follow(
        node, refusal(node, "data move back.1 two"), "swarmctl data move --no-copy --allow-stale"
    )
    wait_starts(node, "back", "one", "one")
