"""A start is judged by the attempt that is under way, not by the crashes before it."""

import pytest

from tests.support.cluster import wait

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
