"""`node drain --wait`, `service rebalance` and `plan` on two real nodes."""

import json

import pytest

from swarmd import api
from tests.support.nodes.cluster import RealNode


@pytest.fixture(scope="module")
def manager():
    """Return a manager that runs `web` and the pinned `db`, and has an idle worker."""
    with RealNode("--hostname=one") as node, RealNode("--hostname=two") as worker:
        node.run()
        for name, *flags in (
            ("web", "--replicas=2", "--update-order=start-first"),
            ("db", "--pin"),
        ):
            create = ("service", "create", f"--name={name}", "--update-monitor=100ms", *flags)
            ctl(node, *create, "--timeout=90", "host", "sleep", "1000")
        cluster = node.call("ListClusters", api.ListClustersRequest()).clusters[0]
        token = cluster.root_ca.join_tokens.worker
        worker.environment |= {"SWARMD_JOIN_ADDR": node.remote, "SWARMD_JOIN_TOKEN": token}
        worker.run()
        # A task on the worker proves that the manager considers it ready.
        create = ("service", "create", "--name=probe", "--constraint=node.hostname==two")
        ctl(node, *create, "--update-monitor=100ms", "--timeout=90", "host", "sleep", "1000")
        ctl(node, "service", "rm", "probe")
        yield node


def ctl(manager, *args, status=0):
    result = manager.ctl(*args)
    assert result.returncode == status, result.stderr
    return result


def changes(result):
    return [
        (change["Service"], change["Action"], change["To"])
        for change in json.loads(result.stdout)["Changes"]
    ]


@pytest.mark.timeout(300)
def test_plan_drain_and_rebalance(manager):
    plan = ctl(manager, "plan", "--drain=one", "--format=json", status=4)
    assert changes(plan) == [("db", "unavailable", ""), *[("web", "move", "two")] * 2]

    drain = ctl(manager, "node", "drain", "--wait", "--timeout=120", "one", status=1)
    progress, _, error = drain.stderr.partition("Error: 1 task could not be replaced")
    assert "web.2: running on two" in progress
    assert "db.1: stopped, and cannot move: pinned to one" in error

    ctl(manager, "node", "activate", "one")
    dry_run = ctl(manager, "service", "rebalance", "--all", "--dry-run", "--format=json")
    assert changes(dry_run) == [("web", "move", "one")]
    rebalance = ctl(manager, "service", "rebalance", "--timeout=120", "web")
    assert "web.2: running on one" in rebalance.stderr
    assert "No task needs to move" in ctl(manager, "service", "rebalance", "web").stderr
    assert "pinned" in ctl(manager, "service", "rebalance", "db", status=1).stderr

    assert "two has no tasks left" in ctl(manager, "node", "drain", "--timeout=120", "two").stderr
    ctl(manager, "node", "drain", "--wait", "two")


def test_drain_returns_if_a_replacement_keeps_failing(manager, tmp_path):
    ctl(manager, "node", "activate", "two")
    ctl(manager, "node", "pause", "one")
    flags = ("--name=once", "--update-monitor=100ms", "--restart-delay=10ms")
    flags = (*flags, f"--health-cmd=test ! -e {tmp_path}/broken", "--health-interval=60s")
    script = f"test ! -e {tmp_path}/broken && exec sleep 1000"
    ctl(manager, "service", "create", *flags, "host", "sh", "-c", script)
    ctl(manager, "node", "activate", "one")
    (tmp_path / "broken").touch()
    drain = ctl(manager, "node", "drain", "--wait", "two", status=1)
    ctl(manager, "service", "rm", "once")
    assert "once.1: failed to start" in drain.stderr


def test_drain_returns_if_every_other_node_rejects_a_replica(manager, tmp_path):
    ctl(manager, "node", "activate", "two")
    ctl(manager, "node", "pause", "one")
    (directory := tmp_path / "app").mkdir()
    (directory / "file").touch()
    programs = {
        "lost": [f"--workdir={directory}"],
        "unbuilt": [f"--artifact={directory}", f"--artifact-setup=test -e {directory}"],
    }
    for name, flags in programs.items():
        create = ("service", "create", f"--name={name}", "--update-monitor=100ms", *flags)
        ctl(manager, *create, "--restart-delay=100ms", "host", "sleep", "1000")
    ctl(manager, "node", "activate", "one")
    directory.rename(tmp_path / "gone")
    drain = ctl(manager, "node", "drain", "--wait", "two", status=1).stderr
    ctl(manager, "service", "rm", "unbuilt")
    rest = ctl(manager, "node", "drain", "--wait", "two", status=1).stderr
    ctl(manager, "service", "rm", "lost")
    assert "unbuilt.1: rejected by the other nodes, and runs on two" in drain
    assert drain.count("dir: ") == 1
    assert "lost.1: stopped, and cannot move: pinned to two (drained) because every" in rest


@pytest.mark.parametrize(
    ("args", "status", "message"),
    [
        (("plan",), 2, "specify --drain"),
        (("plan", "--scale=web=many"), 2, "not SERVICE=REPLICAS"),
        (("plan", "--scale=web=100001"), 1, "the limit is 100000"),
        (("plan", "--lose-label=rack=a"), 1, "no node has the label"),
        (("plan", "--lose=one"), 4, "lose their quorum"),
        (("service", "rebalance"), 2, "either services or --all"),
    ],
)
def test_exit_status(manager, args, status, message):
    assert message in ctl(manager, *args, status=status).stderr
