"""Starting and scaling are judged by their own effect, not by earlier failures."""

import pytest

from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(240)


@pytest.mark.parametrize("line", ["start db", "service start shop_db"])
@pytest.mark.parametrize(("crashes", "outcome"), [(False, (0, "running")), (True, (1, "failing"))])
def test_start_follows_the_current_attempt(shop, line, crashes, outcome):
    shop.break_down("db")
    shop.file("unready-db").touch()
    shop.file("broken-db.1").unlink()
    wait(shop.file("checked-db").exists, "an attempt that stays up", 60)
    with shop.popen(line) as client:
        output = client.stdout.readline()  # the manager has stored the operation
        if crashes:
            shop.break_down("db")
        shop.file("unready-db").unlink()
        output += client.stdout.read()
    assert outcome == (client.returncode, shop.state("db")), output


def test_scaling_ignores_a_release_that_waits_for_its_migration(shop):
    shop.file("broken-migrate").touch()
    shop.run("service run shop_migrate", 1)
    shop.run("service update --env-add RELEASE=2 shop_web", 1)
    assert "runs its previous release" in shop.run("service scale shop_web=3")
    assert [1, 1, 1] == shop.releases()


def test_only_new_replicas_need_a_failed_dependency(shop):
    shop.break_down("db")
    shop.run("service update --env-add RELEASE=2 shop_web", 1)
    assert "shop_db" in shop.run("service scale shop_web=1")
    assert [1] == shop.releases()
    shop.run("service scale shop_web=2", 1)
    assert [1] == shop.releases()
