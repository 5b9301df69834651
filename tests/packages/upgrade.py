"""Upgrade three Debian 13 servers from 0.4.0, switch versions, reboot them and restore a backup.

The cluster runs the stack of 0.4.0's tutorial. The commands come from the manual. The tests run in
order and share one cluster.
"""

import contextlib
import json
import re
import shutil
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmd import __version__
from swarmd.system.versions import OLDEST_LIVE
from tests.packages.manual import ADDRESSES, CURL, HAS_THREE_MANAGERS, placement
from tests.packages.procedures import (
    BACKUP,
    LIST_NODES,
    MAINTENANCE,
    PACKAGE,
    UPGRADE_NODE,
    UPGRADE_STOPPED,
    UPGRADING,
    create_backups,
    reboot_node,
)
from tests.support.manual.doc_page import code_blocks
from tests.support.versions.releases import build_release

pytestmark = [pytest.mark.usefixtures("stop_after_a_failure"), pytest.mark.timeout(1800)]
OLD_VERSION = "0.4.0"
OLD_PACKAGE, NEW_PACKAGE = "/srv/old/swarmd_*.deb", "/srv/dist/swarmd_*.deb"
SHOP_PORT = 8000
ROLE_PROBES = {
    "swarmctl service logs --tail 1 shop_worker": "",
    "swarmctl service scale --detach shop_web=3": "",
    "swarmctl exec shop_worker true": "",
    "swarmctl service update --detach --user root shop_worker": "permission denied",
    "swarmctl service scale --detach web=3": "not found",
    "swarmctl cluster join-token worker": "permission denied",
}
"""Commands of the stack's deployer, with the error for those that are refused."""


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def old_source(tmp_path_factory):
    return build_release(OLD_VERSION, tmp_path_factory.mktemp("old"))


@pytest.fixture(scope="module")
def servers(cloud, old_source, tmp_path_factory):
    template = cloud.add_server("template", "10.0.0.9")
    shutil.copytree(old_source / "dist", template.tree / "srv/old")
    previous = build_release(OLDEST_LIVE, tmp_path_factory.mktemp("previous"))
    shutil.copytree(previous / "dist", template.tree / "srv/previous")
    template.check(f"""
        apt update
        apt install {OLD_PACKAGE} etcd-server redis-server
        systemctl disable --now etcd redis-server
        useradd --create-home ci
        # 0.4.0 does not start if it cannot raise its limit, which depends on the test host.
        sed -i 's/^minfds=65536/minfds=4096/' /etc/swarmd/supervisord.conf
    """)
    cloud.power_off(template)
    servers = [cloud.add_server(f"node{n}", ADDRESSES[n - 1], template.tree) for n in (1, 2, 3)]
    for server in servers:
        server.check("systemctl enable swarmd")
    return servers


@pytest.fixture(scope="module")
def node1(servers):
    return servers[0]


def running_tasks(servers):
    """Return the IDs of the running tasks, and the PIDs of their processes on each server."""
    listing = "swarmctl service ps -q --no-trunc -f desired-state=running"
    ids = servers[0].check(f"{listing} web shop_db shop_web shop_worker")
    processes = "pgrep -f 'gunicor[n]|http[.]server|shop.py wor[k]|redis-serve[r]'"
    return sorted(ids.split()), [server.check(processes) for server in servers]


def check_role(server):
    for command, error in ROLE_PROBES.items():
        status, output = server.run(f"sudo -iu ci {command}")
        assert (status, error in output) == (1 if error else 0, True), output


def check_shop(cloud, addresses=ADDRESSES):
    for address in addresses:
        cloud.client.wait(f"""{CURL} {address}:{SHOP_PORT} | grep '"shipped":"1"'""")


@contextlib.contextmanager
def no_failed_requests(cloud):
    """Send requests to each server that has a file in the client's /run/backends."""
    cloud.client.check(f"""
        mkdir /run/backends
        cd /run/backends
        touch {" ".join(ADDRESSES)}
        while [ -d /run/backends ]; do
          for address in $(ls); do
            flock /run/request {CURL} $address:{SHOP_PORT} || echo "$address failed at $(date +%T)"
          done
          sleep 0.2
        done &>/run/responses &
    """)
    yield
    responses = cloud.client.check("rm -r /run/backends; cat /run/responses").splitlines()
    assert responses
    assert [line for line in responses if '"shipped":"1"' not in line] == []


@contextlib.contextmanager
def unlisted(cloud, address):
    cloud.client.check(f"flock /run/request rm /run/backends/{address}")
    yield
    cloud.client.check(f"touch /run/backends/{address}")


def switch_version(cloud, servers, commands, version):
    """Run commands on each server, the leader last, and check that users notice nothing."""
    (leader,) = re.findall(r"(node\d).*Leader", servers[0].check(LIST_NODES))
    tasks = running_tasks(servers)
    with no_failed_requests(cloud):
        for server in sorted(servers, key=lambda server: server.tree.name == leader):
            server.check(commands)
            server.wait(f"swarmd status && {HAS_THREE_MANAGERS}")
            status = json.loads(server.check("swarmd status --json"))
            assert status["versions"]["swarmd"] == version
            check_role(server)
        servers[0].wait(f"[ $({LIST_NODES.strip()} | grep -cF {version}) = 3 ]", 60)
    assert running_tasks(servers) == tasks


def test_old_version_runs_its_tutorial_with_a_role(cloud, servers, node1, old_source):
    tutorial = (old_source / "docs/getting-started/tutorial.md").read_text()
    create_web, _ = code_blocks(tutorial, "2.")
    save_token, join, scale = code_blocks(tutorial, "5.")
    create_project, code, stack, deploy = code_blocks(tutorial, "6.")
    (promote,) = code_blocks(tutorial, "9.")

    # The default pool of 0.4.0 would hide the name server.
    node1.check(f"swarmd start --default-addr-pool 172.20.0.0/16\n{create_web}{save_token}")
    for server in servers[1:]:
        shutil.copy(node1.tree / "token", server.tree)
        server.check(join)
    node1.check(scale + create_project)
    project = node1.tree / "shop"
    (project / "app/shop.py").write_text(code)
    (project / "compose.yml").write_text(stack)
    cloud.publish_wheels(project / "app/requirements.txt", node1.check("python3 -V").split()[1])
    node1.check(f"cd shop; {deploy}{promote}")
    node1.check("swarmctl role grant deployer --user ci --stack shop --run-as www-data")
    for server in servers:
        server.wait(HAS_THREE_MANAGERS)
        check_role(server)
    check_shop(cloud)
    assert node1.check(LIST_NODES).count(OLD_VERSION) == 3


def check_all(servers, command):
    with ThreadPoolExecutor() as pool:
        return list(pool.map(lambda server: server.check(command), servers))


def test_live_upgrade_is_refused(servers, node1):
    state = "dpkg-query --show swarmd; dpkg --audit; dpkg --verify swarmd; ls -l /opt/swarmd/*"
    before = node1.check(state), running_tasks(servers)
    status, output = node1.run(f"apt install {NEW_PACKAGE}")
    assert status, output
    assert f"swarmd {OLD_VERSION} or its programs are running" in output
    assert (node1.check(state), running_tasks(servers)) == before


def test_upgrade_works_after_the_programs_have_stopped(cloud, servers, node1):
    for command in ("swarmd stop", *UPGRADE_STOPPED.strip().splitlines()):
        outputs = check_all(servers, command)
        if "apt install" in command:
            assert all("Start it:   swarmd start" in output for output in outputs)
    for server in servers:
        server.wait(f"swarmd status --check && {HAS_THREE_MANAGERS}")
        check_role(server)
    check_shop(cloud)
    assert node1.check(LIST_NODES).count(__version__) == 3
    status, output = node1.run("/usr/lib/swarmd/deploy/install --back")
    assert (status, f"cannot go back to swarmd {OLD_VERSION}" in output) == (1, True)


def test_previous_version_and_upgrade_restart_no_task(cloud, servers):
    install, switch_back = UPGRADING.blocks("Go back")
    switch_version(cloud, servers, install.replace(PACKAGE, "/srv/previous/*.deb"), OLDEST_LIVE)
    switch_version(cloud, servers, UPGRADE_NODE.replace(PACKAGE, NEW_PACKAGE), __version__)
    for version in (OLDEST_LIVE, __version__):
        switch_version(cloud, servers, f"cd /usr/lib/swarmd; {switch_back}", version)


def test_reboot_fails_no_request(cloud, servers, node1):
    with no_failed_requests(cloud):
        reboot_node(cloud, servers[2], node1, unlisted=unlisted(cloud, ADDRESSES[2]))
    assert placement(node1, "shop_web") == ["node1", "node2", "node3"]


def test_pinned_replica_returns_after_a_reboot(cloud, servers, node1):
    reboot_node(cloud, node1, servers[1], has_pinned_replica=True)
    check_shop(cloud)


def test_supervisord_restarts_without_a_reboot(cloud, servers, node1):
    (restart,) = UPGRADING.blocks("Restart supervisord")
    node1.check("swarmctl node drain --wait node2")
    supervisord = "systemctl show -P MainPID swarmd"
    before = servers[1].check(supervisord)
    servers[1].check(restart)
    assert servers[1].check(supervisord) not in (before, "0")
    servers[1].wait(HAS_THREE_MANAGERS)
    node1.check("swarmctl node activate node2")
    check_shop(cloud)


def test_rebalance_returns_tasks_to_a_node(node1):
    rebalance, automate = MAINTENANCE.blocks("Rebalance services")
    assert "node2" not in placement(node1, "web")
    assert "move" in node1.check(rebalance)
    assert placement(node1, "web") == ["node1", "node2", "node3"]

    node1.check(f"{automate} swarmctl node drain --wait node2; swarmctl node activate node2")
    node1.wait("swarmctl service ps web -f desired-state=running | grep 'node2.*Running'")


def test_plan_changes_nothing(node1):
    (plan,) = MAINTENANCE.blocks("Plan a change")
    assert {"move", "start"} <= set(node1.check(plan).split())
    assert set(placement(node1, "web")) == {"node1", "node2", "node3"}


def test_store_is_consistent(node1):
    (inspect,) = BACKUP.blocks("Inspect the store")
    assert "http.server" in node1.check(inspect)


def test_backup_restores_the_stack_and_the_role(cloud, servers, node1):
    (restore,) = BACKUP.blocks("Restore the state")
    key = create_backups(node1)
    while len(servers) > 1:
        cloud.destroy(servers.pop())
    node1.check("swarmd stop --tasks; rm -r /var/lib/swarmd{,-apps/archives,-apps/releases}")

    node1.check(f"echo {key} | {restore}")
    check_shop(cloud, ADDRESSES[:1])
    node1.wait("swarmctl service ls | grep 'shop_worker.* 1/1'")
    check_role(node1)
