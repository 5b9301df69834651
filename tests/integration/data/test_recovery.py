"""A replica returns to its data after its service, its node or the whole cluster was replaced."""

import shutil

from tests.integration.data.cluster import (
    back_up,
    create,
    ctl,
    directory,
    join,
    listed,
    refusal,
    swarmd,
    wait_error,
    wait_starts,
)
from tests.support.manual.advice import follow
from tests.support.nodes.cluster import RealNode, wait


def test_replica_returns_after_removal_and_rejoin(one, two):
    create(one, "db", on="two")
    wait_starts(two, "db", "two")
    ctl(one, "service", "rm", "db")
    assert listed(one, "db") == {"two": "orphaned"}

    create(one, "db", "--detach", "--constraint=node.hostname==one")
    wait_error(one, "db", "swarmctl data move db.1 NODE")
    ctl(one, "service", "update", "--detach", "--constraint-rm=node.hostname==one", "db")
    wait_starts(two, "db", "two", "two")

    swarmd(two, "leave", "--force")
    join(two, one)
    wait_starts(two, "db", "two", "two", "two")
    assert not directory(one, "db").exists()

    one.remove_service(ctl(one, "service", "ls", "-q").strip())
    ctl(one, "data", "rm", "db.1", "two")
    assert not directory(two, "db").exists()
    assert listed(one, "db") == {}


def test_replica_returns_after_rejoin_under_a_reused_hostname(one, two):
    def remove(node):
        swarmd(node, "leave", "--force")
        ctl(one, "node", "rm", "--force", "two")

    create(one, "db", on="two")
    wait(lambda: listed(one, "db") == {"two": "current"})
    remove(two)
    with RealNode("--hostname=two") as new:
        join(new, one)
        ctl(one, "data", "move", "--empty", "db.1", "two")
        wait_starts(new, "db", "two")

        remove(new)
        join(new, one)
        wait_starts(new, "db", "two", "two")
        assert listed(one, "db") == {"two": "current"}
        assert "uses its data" in refusal(one, "data", "rm", "db.1", "two")

        remove(new)
        directory(new, "db").with_suffix(".stale").touch()  # as 0.6.0 did
        join(new, one)
        wait(lambda: "stale" in ctl(one, "data", "ls"))
        node_id = ctl(one, "node", "ls", "-q", "--filter=role=worker").strip()
        error = refusal(one, "data", "rm", "db.1", node_id)
        follow(one, error, "swarmctl data move --no-copy --allow-stale")
        wait_starts(new, "db", "two", "two", "two")


def test_replica_returns_after_restore_on_its_own_host_and_on_a_new_one(one):
    create(one, "db")
    flags = ("--name=pin", "--pin", "--update-monitor=1ms")
    pinned = ctl(one, "service", "create", *flags, "host", "sleep", "99").split()[0]
    restore = back_up(one)

    swarmd(one, "stop", "--tasks")
    assert "waits" not in swarmd(one, *restore)
    one.start()
    wait_starts(one, "db", "one", "one")
    one.wait_running(pinned, 1)

    swarmd(one, "stop", "--tasks")
    with RealNode("--hostname=new") as new:
        assert "db.1 waits for its data, which was on one" in swarmd(new, *restore)
        shutil.copytree(directory(one, "db"), directory(new, "db"))
        new.start()
        wait_starts(new, "db", "one", "one", "new")


def test_backup_from_before_a_move_does_not_revive_the_source(one, two):
    create(one, "db", on="one")
    restore = back_up(one)
    ctl(one, "data", "move", "db.1", "two")
    wait(directory(one, "db").with_suffix(".stale").exists)

    swarmd(one, "stop", "--tasks")
    swarmd(one, *restore)
    one.start()

    wait_error(one, "db", "the newest copy is on two")
    ctl(one, "data", "move", "--no-copy", "db.1", "two")
    wait_starts(two, "db", "one", "two", "two")
    wait_starts(one, "db", "one")
