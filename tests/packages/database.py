"""Run the web application example on three Debian 13 managers, and lose no acknowledged row.

The commands and files come from the pages. The tests run in order and share one cluster, while a
client on another host keeps writing.
"""

import json
import re
import shutil

import pytest

from tests.packages import shop
from tests.packages.manual import (
    ADDRESSES,
    CURL,
    HAS_THREE_MANAGERS,
    NEVER,
    POSTPONE_JOBS,
    README,
    blocks,
    placement,
)
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT

pytestmark = pytest.mark.usefixtures("stop_after_a_failure")

DATA = (ROOT / "docs/server/data.md").read_text()
PLACEMENT = (ROOT / "docs/cluster/placement.md").read_text()
RECOVERY = (ROOT / "docs/features/backup.md").read_text()
EXAMPLE = (ROOT / "docs/examples/web-app/README.md").read_text()
PREPARE, RESTIC_ENV, CREATE_SECRETS = blocks("Prepare the server", EXAMPLE)
FIRST_DEPLOYMENT, FIRST_ORDER = blocks("Deploy\n", EXAMPLE)
DEPLOY = FIRST_DEPLOYMENT.partition("\n")[2]
*INSTALL, ENABLE, START = blocks("Install on a server", README)[0].splitlines()
NODES = (ROOT / "docs/cluster/nodes.md").read_text()
MIGRATION = "pgrep -f 'alembi[c] upgrade'"


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def installed(cloud):
    """The files of a server that has all packages, but has never started a node."""
    server = cloud.add_server("template", "10.0.0.9")
    etcd = "apt install etcd-server && systemctl disable --now etcd"
    server.check("\n".join(["cd /srv/dist", *INSTALL, POSTPONE_JOBS, etcd, PREPARE]))
    cloud.power_off(server)
    return server.tree


def add_servers(cloud, installed):
    servers = [cloud.add_server(f"node{n}", ADDRESSES[n - 1], installed) for n in (1, 2, 3)]
    for uid, server in enumerate(servers, 2000):
        server.check(f"usermod --uid {uid} shop; {ENABLE}")
    servers[0].check(START)
    return servers


def add_managers(first, *others):
    save_token, join = blocks("Join without SSH", NODES)
    first.check(save_token)
    for server in others:
        shutil.copy(first.tree / "token", server.tree)
        server.check(join)
    first.check("swarmctl node promote node2 node3")
    for server in (first, *others):
        server.wait(HAS_THREE_MANAGERS)


@pytest.fixture(scope="module")
def servers(cloud, installed):
    servers = add_servers(cloud, installed)
    add_managers(*servers)
    return servers


def request(address):
    return f"{CURL} --cacert ca.crt --resolve shop.localhost:443:{address} https://shop.localhost"


def acknowledged(cloud):
    return set(cloud.client.check("cat /run/acknowledged").split())


def check_site(cloud, release, schema, rows=None):
    """Check that the client can write again, and that each host serves the acknowledged rows."""
    cloud.client.wait(f"[ $(wc -l </run/acknowledged) -gt {len(acknowledged(cloud)) + 2} ]")
    rows = rows or acknowledged(cloud)
    for address in ADDRESSES:
        cloud.client.wait(f"{request(address)} -o /run/response")
        response = json.loads(cloud.client.check("cat /run/response"))
        assert (response["version"], response["schema"]) == (release, str(schema))
        assert rows - set(response["orders"]) == set()


def test_first_release(cloud, servers):
    (servers[0].tree / "root/restic.env").write_text(RESTIC_ENV)
    servers[0].check(CREATE_SECRETS + FIRST_DEPLOYMENT + FIRST_ORDER)
    servers[0].check(f"sed -i 's/replicas: 2/replicas: 3/' ~/shop/compose.yml; {DEPLOY}")
    shutil.copy(servers[0].tree / "root/ca.crt", cloud.client.tree)
    (query,) = blocks("Run PostgreSQL", DATA)
    assert "1" in servers[0].check(query).splitlines()[2]
    cloud.client.check(f"""
        for id in $(seq 9000); do
            {request("10.0.0.$((id % 3 + 1))")}/orders -m 3 -o /dev/null -d item=$id && echo $id
            sleep 0.2
        done >/run/acknowledged 2>/dev/null &
    """)
    check_site(cloud, release=1, schema=1)


def test_partition_during_a_migration(cloud, servers):
    def migrating():
        return [server for server in servers if server.run(MIGRATION)[0] == 0]

    for release in (2, 3):
        shop.write_release(servers[0].tree / "root/shop", release)
    servers[0].check(DEPLOY.replace("deploy", "deploy --detach"))
    # Alembic exits if the partition begins before it has connected to the database.
    wait(lambda: any(s.run(shop.IS_AT_GATE)[0] == 0 for s in servers), "the migration")
    (isolated,) = migrating()
    name, other = isolated.tree.name, next(s for s in servers if s is not isolated)
    assert name in placement(other, "shop_web")

    with cloud.disconnected(isolated):
        other.wait(f"swarmctl node ls | grep '{name} .*Down'")
        wait(lambda: name not in placement(other, "shop_web"), "the replacement of other tasks")
        assert migrating() == [isolated], isolated.run("journalctl -n 10 -u swarmd")[1]
    for server in servers:
        server.wait(HAS_THREE_MANAGERS)
        server.check(f"touch {shop.GATE}")

    other.check("swarmctl deployment attach shop")
    assert other.check("swarmctl service ps shop_migrate --format '{{.Error}}'") == ""
    check_site(cloud, release=3, schema=3)


def test_drain_of_the_database_host(cloud, servers):
    (host,) = placement(servers[0], "shop_db")
    servers[0].check("swarmctl service rebalance shop_web")
    assert host in placement(servers[0], "shop_web")
    assert "affected" in servers[0].run(f"swarmctl plan --drain {host}")[1]

    _, output = servers[0].run(f"swarmctl node drain --wait --timeout 600 {host}")

    assert "shop_db.1: stopped" in output
    assert host not in placement(servers[0], "shop_web")
    servers[0].check(f"swarmctl node activate {host}")
    check_site(cloud, release=3, schema=3)


def test_move_to_a_host_with_other_user_ids(cloud, servers):
    (move,) = blocks("Move a replica", PLACEMENT)
    (source,) = placement(servers[0], "shop_db")
    target = next(server for server in reversed(servers) if server.tree.name != source)

    servers[0].check(move.replace("NODE", target.tree.name))

    assert placement(servers[0], "shop_db") == [target.tree.name]
    check_site(cloud, release=3, schema=3)


def test_power_cut(cloud, servers):
    (host,) = placement(servers[0], "shop_db")
    first, *others = sorted(servers, key=lambda server: server.tree.name != host)
    for server in (first, *others):
        cloud.cut_power(server)

    cloud.power_on(first, wait=False)
    first.wait("pgrep -f 'postgres: [w]alwriter'")  # without a quorum
    for server in others:
        cloud.power_on(server, wait=False)

    for server in servers:
        server.wait(HAS_THREE_MANAGERS)
    check_site(cloud, release=3, schema=3)


def test_recovery_on_new_hosts(cloud, servers, installed):
    jobs, deploy = blocks("Schedule the backups", RECOVERY)
    (back_up,) = blocks("Back up", EXAMPLE)
    cloud.start_backup_server()
    # The hourly runs must not depend on the time of the test.
    (servers[0].tree / "ops.yml").write_text(re.sub(r"\d+( \*){4}", NEVER, jobs))
    backed_up = acknowledged(cloud)
    servers[0].check(back_up + deploy)
    servers[0].check("""
        swarmctl exec ops_files sh -c 'echo paid >$DATA_DIRECTORY/invoice'
        swarmctl service run ops_backup-files
    """)
    for server in servers:
        cloud.destroy(server)

    servers[:] = add_servers(cloud, installed)
    (servers[0].tree / "root/restic.env").write_text(RESTIC_ENV)
    (recover,) = blocks("Recover from the scheduled backups", RECOVERY)
    assert "shop_db.1 waits for its data" in servers[0].check(recover)
    servers[0].check("swarmctl service run --detach shop_backup")  # as after a missed run
    for commands in blocks("Recover the data", RECOVERY):
        servers[0].check(commands)
    add_managers(*servers)

    check_site(cloud, release=3, schema=3, rows=backed_up)
    servers[0].wait("swarmctl exec ops_files curl -fs 127.0.0.1:8001/invoice | grep paid")


def test_backups_continue_on_their_schedule(servers):
    def count(tag):
        listing = f". ~/restic.env; restic snapshots --no-lock --json --tag {tag}"
        return len(json.loads(servers[0].check(listing)))

    assert count("db") == 1, "the empty database was backed up"
    before = {tag: count(tag) for tag in ("cluster", "db", "files")}
    for job in ("ops_backup-cluster", "shop_backup", "ops_backup-files"):
        servers[0].check(f"swarmctl service update --schedule '@every 10s' {job}")

    wait(lambda: all(count(tag) > number for tag, number in before.items()), "the backups", 180)
