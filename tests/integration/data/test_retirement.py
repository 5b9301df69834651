"""Each command that takes a server out of service names what only that server has."""

import json

import pytest

from tests.integration.data.cluster import (
    create,
    ctl,
    directory,
    join,
    listed,
    refusal,
    swarmd,
    wait_starts,
)
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait

HELD = "the data directory of db.1"


@pytest.fixture
def database(one, two):
    create(one, "db", on="two")
    wait(lambda: listed(one, "db") == {"two": "current"})


def wait_down(one):
    wait(lambda: "two Down" in ctl(one, "node", "ls", "--format={{.Hostname}} {{.Status}}"))


def refused_leave(node):
    result = node.swarmd("leave")
    assert result.returncode == 1, result.stdout
    return result.stderr


@pytest.mark.usefixtures("database")
def test_leave_is_refused_until_the_data_has_moved(one, two):
    assert "swarmctl data move db.1 one" in refused_leave(two)
    assert listed(one, "db", "LastUsed") == {"two": "now"}
    assert f"Only two has {HELD}" in one.ctl("plan", "--lose=two").stdout
    (row,) = json.loads(one.ctl("plan", "--drain=two", "--format=json").stdout)["Holdings"]
    assert row == {"Node": "two", "Kind": "data_directory", "Name": "db.1", "Description": HELD}
    assert HELD in one.ctl("node", "drain", "two").stderr

    swarmd(two, "stop")
    assert "swarmctl data move db.1 one" in refused_leave(two)
    two.start()
    ctl(one, "data", "move", "db.1", "one")
    ctl(one, "node", "activate", "two")
    assert "--no-copy --allow-stale" in refusal(one, "data", "move", "--empty", "db.1", "two")
    assert two.swarmd("leave").stderr == ""
    wait_down(one)
    assert one.ctl("node", "rm", "two").stderr == ""


@pytest.mark.usefixtures("database")
def test_leave_without_a_manager_judges_by_the_disk(one, two):
    swarmd(one, "stop")
    assert f"{HELD} in {directory(two, 'db')}" in refused_leave(two)
    result = two.swarmd("leave", "--force")
    assert (result.returncode, HELD in result.stderr) == (0, True)
    wait_starts(two, "db", "two")

    one.start()
    result = one.ctl("node", "rm", "--force", "two")
    assert (result.returncode, HELD in result.stderr) == (0, True)


@pytest.mark.usefixtures("database")
def test_forced_join_names_the_data(two):
    with RealNode() as other:
        other.start()
        token = ctl(other, "cluster", "join-token", "-q", "worker").strip()
        result = two.swarmd(
            "join", "--force", f"--join-addr={other.remote}", f"--join-token={token}"
        )
        assert (result.returncode, HELD in result.stderr) == (0, True), result.stderr


def test_retirement_is_refused_before_any_change(one, two, tmp_path):
    assert "the only copy of the cluster's state" in refusal(one, "node", "retire", "one")
    ctl(one, "node", "pause", "one")
    mount = f"--mount=type=bind,source={tmp_path},target={tmp_path}"
    flags = ("--name=files", "--update-monitor=1ms", mount)
    ctl(one, "service", "create", *flags, "host", "sleep", "1000")
    ctl(one, "node", "activate", "one")
    assert f"the data of files.1 in {tmp_path}" in refusal(one, "node", "retire", "--yes", "two")
    assert f"the data of files.1 in {tmp_path}" in refused_leave(two)
    ctl(one, "service", "rm", "files")

    flags = ("--name=web", "--replicas=2", "--replicas-max-per-node=1", "--update-monitor=1ms")
    ctl(one, "service", "create", *flags, "host", "sleep", "1000")
    assert "scale down or stop web" in refusal(one, "node", "retire", "--dry-run", "two")
    assert ctl(one, "node", "ls", "--format={{.Availability}}").split() == ["Active"] * 2


def test_service_that_requires_a_dead_server_says_so(one, two):
    (node_id,) = ctl(one, "node", "ls", "-q", "-f", "role=worker").split()
    flags = ("--name=web", f"--constraint=node.id=={node_id}", "--update-monitor=1ms")
    ctl(one, "service", "create", *flags, "host", "sleep", "1000")
    swarmd(two, "stop", "--tasks")
    wait_down(one)
    assert "the service web, which requires" in ctl(one, "node", "retire", "--yes", "two")
    wait(lambda: "removed server two" in ctl(one, "service", "ps", "--no-trunc", "web"))
    tasks = ctl(one, "service", "ps", "--no-trunc", "web")
    follow(one, tasks, "swarmctl service update --constraint-rm")
    wait(lambda: "No problems" in one.swarmd("status", "--check").stdout)


@pytest.mark.usefixtures("database")
def test_dead_server_is_replaced_by_one_with_its_name(one, two):
    swarmd(two, "stop", "--tasks")
    wait_down(one)
    assert HELD in ctl(one, "node", "retire", "--dry-run", "two")
    assert "use --yes" in refusal(one, "node", "retire", "two")
    assert "swarmctl data move --empty db.1 NODE" in ctl(one, "node", "retire", "--yes", "two")
    assert ctl(one, "node", "ls", "--format={{.Hostname}}").split() == ["one"]

    with RealNode("--hostname=two") as new:
        join(new, one)
        ctl(one, "data", "move", "--empty", "db.1", "two")
        wait_starts(new, "db", "two")
        assert "No problems" in swarmd(one, "status", "--check")
