"""Operations outlast their client and a restart of the manager."""

import os
import signal

import pytest

from tests.support.nodes.cluster import wait

pytestmark = pytest.mark.timeout(240)


def begin(shop, line):
    """Start a command, and return once it waits for an old process of `web` to exit."""
    shop.file("stopping-web").unlink(missing_ok=True)
    shop.file("slow-web").touch()
    client = shop.popen(line)
    wait(shop.file("stopping-web").exists, "the stop signal", 60)
    return client


def test_commands_follow_their_change_across_a_manager_restart(shop):
    for line, releases in (
        ("service update --env-add RELEASE=2 shop_web", [2, 2]),
        ("rollback web", [1, 1]),
        ("service update --canary 1 --env-add RELEASE=3 shop_web", [1, 3]),
        ("service promote shop_web", [3, 3]),
        ("service scale shop_web=1", [3]),
        ("rm shop", []),
    ):
        with begin(shop, line) as client:
            os.kill(manager := shop.node.worker_pid("manager"), signal.SIGKILL)
            shop.node.wait_ready(without=manager)
            shop.file("slow-web").unlink()
            output, _ = client.communicate(timeout=120)
        assert (0, releases) == (client.returncode, shop.releases()), f"{line}: {output}"


def test_removal_finishes_after_a_hang_up(shop):
    with begin(shop, "rm shop") as client:
        client.send_signal(signal.SIGHUP)
    assert [1] == shop.releases("db")
    shop.file("slow-web").unlink()
    wait(lambda: not shop.releases("db"), "the end of the removal", 60)
    assert "" == shop.run("service ls --quiet")


def test_deployment_waits_for_the_removal_of_a_killed_client(shop):
    with begin(shop, "rm shop") as client:
        client.kill()
    shop.write(release=2)
    with shop.popen("deploy") as client:
        assert any("Waiting: the removal of shop" in line for line in client.stdout)
        shop.file("slow-web").unlink()
        output = client.stdout.read()
    assert (0, [1], [2, 2]) == (client.returncode, shop.releases("db"), shop.releases()), output
