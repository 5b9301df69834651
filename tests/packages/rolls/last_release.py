"""Upgrade the last release on three servers that run every kind of program, and go back.

The cluster has a database, a domain, a started program and a supervisord that it has replaced. The
tests run in order.
"""

import pytest

from swarmd import __version__
from tests.packages.manual import ADDRESSES
from tests.packages.procedures import PACKAGE
from tests.packages.rolls.steps import (
    NEW_PACKAGE,
    OLD_PACKAGE,
    SWITCH,
    VERSIONS,
    create_old_cluster,
    no_failed_requests,
    request,
)
from tests.packages.supervisor_site import MOVE, SETTLED
from tests.support.versions.releases import RELEASES

pytestmark = [pytest.mark.usefixtures("stop_after_a_failure"), pytest.mark.timeout(1800)]
*_, OLD_VERSION = RELEASES
PROCESSES = "(pgrep gunicorn; pgrep -ox postgres; pgrep -fx '.*sleep [12]d') || true"
STARTED, MOVED = "pgrep -fx '.*sleep 1d'", "pgrep -fx '.*sleep 2d'"


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def servers(cloud, tmp_path_factory):
    servers = create_old_cluster(cloud, OLD_VERSION, tmp_path_factory.mktemp("old"))
    servers[0].check(f"""
        swarmd start clock -- sleep 1d
        apt install supervisor
        printf '[program:mailer]\\ncommand=sleep 2d\\n' >/etc/supervisor/conf.d/mailer.conf
        supervisorctl update
        {SETTLED}
        {MOVE}
    """)
    return servers


def switch_cluster(cloud, servers, package, version):
    node1 = servers[0]
    before = [server.check(PROCESSES) for server in servers]
    assert {node1.check(STARTED), node1.check(MOVED)} < set(before[0].split())
    with no_failed_requests(cloud, "/", "book"):
        cloud.client.check(SWITCH.replace(PACKAGE, package))
        node1.wait("systemctl is-active supervisor", 60)
        node1.check(SETTLED)
    assert cloud.client.check(VERSIONS).split() == [version] * 3
    assert [server.check(PROCESSES) for server in servers] == before
    node1.check("swarmd status --check")


def restart_programs(cloud, servers):
    node1 = servers[0]
    before = {node1.check(STARTED), node1.check(MOVED)}
    node1.check("swarmd restart clock; supervisorctl restart mailer; swarmd restart shop_db")
    after = f"{node1.check(STARTED)} {node1.check(MOVED)}".split()
    assert len(after) == 2
    assert before.isdisjoint(after)
    for address in ADDRESSES:
        cloud.client.wait(f"{request(address)} | grep book", 60)


def test_upgrade_restarts_no_program(cloud, servers):
    switch_cluster(cloud, servers, NEW_PACKAGE, __version__)


def test_upgraded_programs_restart_and_keep_their_data(cloud, servers):
    restart_programs(cloud, servers)


def test_going_back_restarts_no_program(cloud, servers):
    switch_cluster(cloud, servers, OLD_PACKAGE, OLD_VERSION)


def test_last_release_restarts_the_programs_and_keeps_their_data(cloud, servers):
    restart_programs(cloud, servers)
