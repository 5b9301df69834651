"""Upgrade and downgrade a cluster with data, a domain and a role, as a user with sudo."""

import contextlib
import re

import pytest

from swarmd import __version__
from tests.packages.manual import ADDRESSES
from tests.packages.procedures import PACKAGE
from tests.packages.rolls.steps import (
    NEW_PACKAGE,
    OLD_PACKAGE,
    ROLL,
    SWITCH,
    VERSIONS,
    create_old_cluster,
    no_failed_requests,
    refusal,
    request,
    start_roll,
)
from tests.packages.ssh_access import allow_login
from tests.support.versions.releases import RELEASES

pytestmark = [pytest.mark.usefixtures("stop_after_a_failure"), pytest.mark.timeout(1800)]
*_, OLD_VERSION = RELEASES


@pytest.fixture(scope="module")
def servers(cloud, tmp_path_factory):
    servers = create_old_cluster(cloud, OLD_VERSION, tmp_path_factory.mktemp("old"))
    servers[0].check("swarmctl role grant operator --user ci --stack shop")
    return servers


@contextlib.contextmanager
def same_tasks(servers):
    """Check that no task restarts, and that the role keeps its rights."""

    def tasks():
        ids = servers[0].check("swarmctl stack ps -q --no-trunc -f desired-state=running shop")
        processes = "pgrep gunicorn; pgrep -ox postgres || true"
        return sorted(ids.split()), [server.check(processes) for server in servers]

    before = tasks()
    yield
    assert tasks() == before
    servers[1].check("sudo -iu ci swarmctl service logs --tail 1 shop_web")
    assert "permission denied" in refusal(servers[1], "sudo -iu ci swarmctl node pause node1")


def test_upgrade_restarts_no_task(cloud, servers):
    with same_tasks(servers), no_failed_requests(cloud, "/", "book"):
        output = cloud.client.check(SWITCH.replace(PACKAGE, NEW_PACKAGE))
    assert output.count(f"{OLD_VERSION} to {__version__}, admin@") == 3
    assert cloud.client.check(VERSIONS).split() == [__version__] * 3


def test_command_outlives_its_client_and_runs_once(cloud, servers):
    command = f"{ROLL} -- 'echo began; until [ -e /go ]; do sleep 1; done; echo ran | tee -a /runs'"
    kill = start_roll(cloud, command)
    cloud.client.wait("grep '| began' /run/roll.log", 300)
    assert "another roll is running" in refusal(cloud.client, command)
    cloud.client.check(kill)
    for server in servers:
        server.check("touch /go")

    output = cloud.client.check(command)
    assert output.count("| ran") == 2
    assert [server.check("cat /runs") for server in servers] == ["ran"] * 3


def test_broken_service_stops_the_roll_and_its_rerun(cloud, servers):
    cloud.client.check("""
        swarmctl service create --name agent --mode global host \
          sh -c 'until [ -e /broken ]; do sleep 0.2; done; exit 3'
    """)
    command = f"{ROLL} --timeout 8 -- touch /broken"
    for _ in range(2):
        assert re.search(r"stopped at node\d: .*\n  agent is", refusal(cloud.client, command))
    assert sum((server.tree / "broken").exists() for server in servers) == 1
    cloud.client.check("swarmctl service rm agent")


def test_command_keeps_an_edited_configuration_file(cloud, servers):
    for server in servers:
        server.check("""
            mkdir -p /conf/{DEBIAN,etc}
            printf 'Package: conf\\nVersion: 1\\nArchitecture: all\\n' >/conf/DEBIAN/control
            echo /etc/conf >/conf/DEBIAN/conffiles
            echo packaged >/conf/etc/conf
            dpkg-deb --build /conf
            echo edited >/etc/conf
        """)
    cloud.client.check(f"{ROLL} -- apt-get -y install /conf.deb")
    assert [server.check("cat /etc/conf") for server in servers] == ["edited"] * 3


def test_broken_proxy_stops_the_roll(cloud, servers):
    command = "mv /usr/sbin/nginx /nginx; kill $(pgrep -ox nginx)"
    assert "nginx" in refusal(cloud.client, f"{ROLL} --timeout 8 -- '{command}'").split("Error")[1]
    (broken,) = (server for server in servers if (server.tree / "nginx").exists())
    broken.check("mv /nginx /usr/sbin")
    broken.wait("curl -f localhost/swarmd-health")


def test_downgrade_runs_on_a_manager(cloud, servers):
    node1, downgrade = servers[0], SWITCH.replace(PACKAGE, OLD_PACKAGE)
    assert "cannot log in to node" in refusal(node1, downgrade)
    for server, address in zip(servers[1:], ADDRESSES[1:], strict=True):
        allow_login(node1, server, address, "admin")
        label = f"swarmd.ssh=ssh://admin@{address}"
        node1.check(f"swarmctl node update --label-add {label} {server.tree.name}")
    with same_tasks(servers):
        node1.check(downgrade)
    assert node1.check(VERSIONS).split() == [OLD_VERSION] * 3
    assert all("book" in cloud.client.check(request(address)) for address in ADDRESSES)
