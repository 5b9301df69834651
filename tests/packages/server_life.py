"""The PHP example grows to three servers, replaces a dead one, and shrinks to the third.

The tests run in order and share one cluster. A client uploads files to every server, except
between the backup and its restore.
"""

import re

import pytest

from tests.packages.manual import ADDRESSES, CURL, HAS_THREE_MANAGERS
from tests.packages.ssh_access import INSTALL_SSH, allow_login
from tests.support.manual.doc_page import DocPage

pytestmark = pytest.mark.usefixtures("stop_after_a_failure")

NODES, EXAMPLE = DocPage("cluster/nodes.md"), DocPage("examples/php-site/README.md")
(RETIRE,) = NODES.blocks("Retire a server")
(REPLACE,) = NODES.blocks("Replace a dead server")
PREPARE, ENABLE = EXAMPLE.blocks("Prepare the server")
DEPLOY, UPLOAD = EXAMPLE.blocks("Deploy")
(MOVE,) = EXAMPLE.blocks("Add servers")
BACK_UP, RESTORE = EXAMPLE.blocks("Back up and restore")
ADD = "swarmctl node add ssh://root@{} --manager"
START_PROGRAM = "cd /root; swarmd start ticker -- sleep infinity"
REQUEST = f"{CURL} -k --max-time 3 --resolve shop.localhost:443:$address https://shop.localhost"
START_WRITING = f"""
    touch /run/writing
    (flock 9; while [ -e /run/writing ]; do
      for address in {" ".join(ADDRESSES)}; do
        id=$(date +%s%N)
        ! {REQUEST} -F "file=$id;filename=$id" &>/dev/null || echo $id
      done
      sleep 0.2
    done) &>>/run/acknowledged 9>/run/writer &
"""
STOP_WRITING = "rm /run/writing; flock /run/writer true"


@pytest.fixture(scope="module")
def layered():
    return True


@pytest.fixture(scope="module")
def template(cloud):
    server = cloud.add_server("template", "10.0.0.9")
    server.check(f"{INSTALL_SSH}\napt-get update\n{PREPARE}apt install /srv/dist/swarmd_*.deb")
    cloud.power_off(server)
    return server.tree


@pytest.fixture(scope="module")
def servers(cloud, template):
    servers = [cloud.add_server(f"node{n}", ADDRESSES[n - 1], template) for n in (1, 2, 3)]
    for server, address in zip(servers[1:], ADDRESSES[1:], strict=True):
        allow_login(servers[0], server, address)
    return servers


def check_site(cloud, *servers):
    """Each of these servers serves the site, accepts a write, and reports no problem."""
    for server in servers:
        address = f"address={ADDRESSES[int(server.check('hostname')[-1]) - 1]}"
        cloud.client.wait(f"{address}; {REQUEST} -F file=@/etc/passwd", 30)
        assert "sans-serif" in cloud.client.check(f"{address}; {REQUEST}/static/site.css")
        assert "No problems" in server.check("swarmd status --check")


def refusal(server, command):
    status, output = server.run(command)
    assert status == 1, output
    return output


def test_site_grows_to_three_servers(cloud, servers):
    node1, node2, _ = servers
    node1.check("systemctl enable --now swarmd")
    assert "compose.yml</a>" in node1.check(ENABLE + DEPLOY + UPLOAD)
    cloud.client.check(START_WRITING)
    for address in ADDRESSES[1:]:
        node1.check(ADD.format(address))
    node2.check(START_PROGRAM)
    check_site(cloud, *servers)


def test_nothing_is_abandoned(servers):
    node1, node2, _ = servers
    assert "the data directory of shop_db.1" in refusal(node1, "swarmd leave")
    assert "the program ticker" in refusal(node1, "swarmctl node retire node2")
    assert "allow a login" in refusal(node2, "swarmd rm ticker; swarmctl node retire self")
    node2.check(START_PROGRAM)
    node1.check(HAS_THREE_MANAGERS)


def test_dead_server_is_replaced_under_its_name_and_address(cloud, template, servers):
    node1 = servers[0]
    node1.check(MOVE)
    check_site(cloud, *servers)
    cloud.client.check(STOP_WRITING)
    node1.check(f"cd; {BACK_UP}")
    cloud.destroy(servers[1])
    node1.wait("swarmctl node ls | grep 'node2.*Down'", 90)
    assert node1.run("swarmd status --check")[0] == 4
    retire, forget_key, add = REPLACE.splitlines()
    plan = refusal(node1, f"{retire} </dev/null")
    assert all(name in plan for name in ("shop_db.1", "shop_files.1", "the program ticker"))

    assert "repeat its `swarmd start` command" in node1.check(f"echo y | {retire}")
    servers[1] = cloud.add_server("node2", ADDRESSES[1], template)
    node1.check(forget_key)
    allow_login(node1, servers[1], ADDRESSES[1])
    node1.check(f"cd /srv/dist; {add}")
    assert "the removed server node2" in " ".join(node1.run("swarmd status")[1].split())
    servers[1].check(START_PROGRAM)
    node1.check(f"cd; {RESTORE}")
    cloud.client.check(START_WRITING)
    node1.check(HAS_THREE_MANAGERS)
    check_site(cloud, *servers)


def test_server_with_the_data_retires_itself_after_an_interruption(cloud, servers):
    """node1 still has older copies of the data, so it has to move to node3."""
    node1, node2, node3 = servers
    node3.check(f"swarmd rm ticker; {START_PROGRAM}")
    allow_login(node2, node3, ADDRESSES[2])
    dry_run, retire = RETIRE.replace("node1", "node2").splitlines()
    plan = node2.check(dry_run)
    assert plan.index("of shop_db.1 to node3") < plan.index("of shop_files.1 to node3")
    node2.check(f"systemd-run -u client -p StandardOutput=file:/run/retire.log {retire}")
    node2.wait("grep Stopping /run/retire.log", 120)
    node2.check("systemctl kill --signal=KILL client")
    assert "Resuming" in node2.check(retire)
    assert node1.check("swarmctl node ls --format {{.Hostname}} | sort") == "node1\nnode3"
    check_site(cloud, node1, node3)

    node2.run("reboot")
    cloud.finish_reboot(node2)
    assert node2.run("swarmd status")[0] == 3
    node2.check("test -d /var/lib/swarmd-apps/data/shop_db/1/mysql/shop")


def test_cluster_shrinks_to_one_server_without_losing_a_write(cloud, servers):
    node1, _, node3 = servers
    allow_login(node3, node1, ADDRESSES[0])
    node3.check(RETIRE)
    check_site(cloud, node3)
    node3.run("reboot")
    cloud.finish_reboot(node3)
    node3.wait("swarmd status --check", 120)
    check_site(cloud, node3)

    cloud.client.check(STOP_WRITING)
    acknowledged = cloud.client.check("cat /run/acknowledged").split()
    request = f"address={ADDRESSES[2]}; {REQUEST}"
    rows = re.findall(r'href="/uploads/(\w+)">(\d+)<', cloud.client.check(request))
    paths = {name: path for path, name in rows}
    assert acknowledged
    assert paths.keys() >= set(acknowledged)
    urls = ",".join(paths[name] for name in acknowledged)
    assert cloud.client.check(f"{request}/uploads/'{{{urls}}}'") == "".join(acknowledged)


def test_plain_leave_says_how_to_disable_the_unit(servers):
    output = servers[2].check("swarmd leave --force")
    assert "the data directory of shop_db.1" in output
    assert "`systemctl disable swarmd`" in output
