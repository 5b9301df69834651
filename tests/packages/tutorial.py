"""Follow the README's installation and the tutorial on three Debian 13 servers.

The commands and files come from the pages. The tests run in order and share one cluster.
"""

import json
import re
import shutil

import pytest

from tests.packages.cloud import CLIENT, INDEX, NAME_SERVER, Cloud
from tests.packages.manual import (
    ADDRESSES,
    CURL,
    HAS_THREE_MANAGERS,
    README,
    TUTORIAL,
    blocks,
    placement,
)
from tests.packages.procedures import PACKAGE, UPGRADE_NODE, create_backups, reboot_node
from tests.packages.ssh_access import INSTALL_SSH, allow_login
from tests.support.servers import acme

pytestmark = pytest.mark.usefixtures("stop_after_a_failure")


def fetch(cloud, port):
    """Return the client's responses from each server's port, enough to include every replica."""
    urls = [f"http://{address}:{port}" for address in ADDRESSES for _ in range(3)]
    return [cloud.client.check(f"{CURL} {url}") for url in urls]


def shop_request(address):
    return f"{CURL} --cacert /ca.crt --resolve shop.localhost:443:{address} https://shop.localhost"


def releases(cloud):
    commands = [shop_request(address) for address in ADDRESSES for _ in range(3)]
    return {json.loads(cloud.client.check(command))["release"] for command in commands}


@pytest.fixture(scope="module")
def servers(cloud):
    """Servers with the package. It is installed once and then copied, because that is slow."""
    first = cloud.add_server("node1", ADDRESSES[0])
    (commands,) = blocks("Install on a server", README)
    *install, enable, start = commands.splitlines()
    (prerequisites,) = blocks("Before you start")
    first.check("\n".join(["cd /srv/dist", *install, prerequisites, INSTALL_SSH]))
    second, third = (cloud.add_server(f"node{n}", ADDRESSES[n - 1], first.tree) for n in (2, 3))
    for server in (first, second):  # step 5 covers hosts with and without a cluster
        server.check(f"{enable}\n{start}")
    return first, second, third


@pytest.fixture(scope="module")
def node1(servers):
    return servers[0]


def test_step_1_starts_a_node(node1):
    (start,) = blocks("1.")
    node1.check(start)
    assert node1.check("systemctl is-active swarmd") == "active"


def test_step_2_creates_a_service(cloud, node1):
    create, request = blocks("2.")
    assert "200 OK" in node1.check(create + request)
    assert "Directory listing" in cloud.client.check(f"{CURL} {ADDRESSES[0]}:8080")


def test_step_3_updates_the_service(node1):
    (update,) = blocks("3.")
    assert "Shutdown" in node1.check(update)


def test_step_4_recovers_from_a_bad_update(node1):
    update, recover = blocks("4.")
    assert node1.run(update)[0] == 1
    assert "paused" in node1.check(recover)


def test_step_5_adds_two_nodes(cloud, servers):
    node1, node2, _ = servers
    add, scale = blocks("5.")
    for server, address in zip(servers[1:], ADDRESSES[1:], strict=True):
        allow_login(node1, server, address)
    node2.check(re.search(r"`(swarmd leave.*?)`", TUTORIAL)[1])
    node1.check(f"cd /srv/dist; {add}")
    assert "200 OK" in node1.check(scale)
    assert placement(node1, "web") == ["node1", "node2", "node3"]
    assert all("Directory listing" in response for response in fetch(cloud, 8080))


def test_step_6_deploys_an_application(cloud, servers, node1):
    install_nginx, install, create, code, stack, deploy = blocks("6.")
    for server in servers:
        server.check(install_nginx)
    node1.check(install + create)
    project = node1.tree / "shop"
    for name, text in zip(re.findall(r"Save this as `(.*)`", TUTORIAL), (code, stack), strict=True):
        (project / name).write_text(text)
    cloud.publish_wheels(project / "app/requirements.txt", node1.check("python3 -V").split()[1])
    assert '{"queued":1}' in node1.check(f"cd shop; {deploy}")
    node1.wait("swarmd logs worker | grep 'release 1 shipped order 1'")
    shutil.copy(project / "ca.crt", cloud.client.tree)
    assert releases(cloud) == {1}


def test_hosts_keep_their_name_server_and_neighbouring_subnets(servers):
    for server in servers:
        assert NAME_SERVER in server.check(f"resolvectl query --cache=no {INDEX}")
        (route,) = server.check("ip route show root 10.0.0.0/8").splitlines()
        assert route.startswith("10.0.0.0/24 dev eth0")
        assert f"{NAME_SERVER}/32" in servers[0].check(f"swarmctl node inspect {server.tree.name}")


def test_step_7_ships_a_release(cloud, node1):
    (deploy,) = blocks("7.")
    cloud.client.check(f"""
        for _ in $(seq 3000); do {shop_request(ADDRESSES[1])} || true; sleep 0.2; done &>/run/log &
        echo $! >/run/pid
    """)
    assert '"release":2' in node1.check(f"cd shop; {deploy}")
    responses = cloud.client.check("kill $(cat /run/pid); cat /run/log").splitlines()
    assert [line for line in responses if '"release"' not in line] == []
    assert releases(cloud) == {2}


def test_step_8_rolls_back_a_broken_release(cloud, node1):
    deploy, check = blocks("8.")
    status, output = node1.run(f"cd shop; {deploy}")
    assert (status, "AttributeError" in output) == (1, True), output
    assert "Rolling back service shop_worker" in output
    assert releases(cloud) == {2}
    assert '{"release":2,"schema":"3","shipped":"1"}' in node1.check(f"cd shop; {check}")


def test_public_name_gets_a_certificate_from_an_acme_server(cloud, node1):
    acme.configure(cloud.client.tree, CLIENT)
    shutil.copy(cloud.client.tree / "server.crt", node1.tree)
    cloud.client.check(f"""
        apt-get install -y pebble
        pebble-challtestsrv -defaultIPv4 {ADDRESSES[1]} -defaultIPv6 '' &>/dev/null &
        {" ".join(acme.ENVIRONMENT)} pebble -config pebble.json -dnsserver 127.0.0.1:8053 &>log &
    """)
    cloud.client.wait(f"{CURL} --cacert server.crt -o acme.crt https://{CLIENT}:15000/roots/0")
    node1.check(f"""
        swarmctl proxy enable --accept-terms --acme-directory https://{CLIENT}:14000/dir \\
          --acme-ca server.crt
        swarmctl service update --domains files.test web
    """)
    for address in ADDRESSES:
        options = f"--cacert acme.crt --resolve files.test:443:{address} -w %{{http_version}}"
        cloud.client.wait(f"{CURL} {options} https://files.test | grep -x 2", 60)


def test_upgrade_keeps_tasks(servers):
    node3, release = servers[2], "readlink /opt/swarmd/current"
    processes = "pgrep -f 'http[.]server|nginx: [m]aster'"
    old, tasks = node3.check(release), node3.check(processes)
    node3.check(UPGRADE_NODE.replace(PACKAGE, "--reinstall /srv/dist/*.deb"))
    assert node3.check(release) != old
    node3.check(f'pgrep -f "$({release})/.*workers[.]agent"')
    assert node3.check(processes) == tasks


def test_published_port_of_a_container_is_open_on_every_node(cloud, servers, node1):
    servers[2].check("""
        apt install docker.io docker-cli
        swarmd restart
        mkdir -p image/bin
        cp /usr/bin/busybox image/bin
        chroot image /bin/busybox --install -s /bin
        tar -cC image . | docker import - example
    """)
    for name, port in (("front", 8081), ("back", 8082)):
        node1.check(f"""
            swarmctl network create {name}
            swarmctl service create --name {name} --network {name} --publish {port}:80 \
              --no-resolve-image --stop-signal KILL example \
              sh -c 'echo {name} >index.html; httpd -p 81; exec httpd -f'
        """)
        for address in ADDRESSES:
            cloud.client.wait(f"{CURL} {address}:{port}")
        assert set(fetch(cloud, port)) == {name}


def test_containers_are_isolated_by_network(servers, node1):
    node3 = servers[2]
    front, back = (f"docker exec $(docker ps -qf name=^{name})" for name in ("front", "back"))
    addresses = re.findall(r"inet (\S+)/.* eth", node3.check(f"{back} ip -4 address"))
    assert len(addresses) == 2  # on `back` and on the ingress network
    for address in addresses:
        assert node3.check(f"{back} wget -qO- http://{address}:81") == "back"
        status, output = node3.run(f"{front} nc -w 2 {address} 81 -e true")
        assert (status, bool(re.search("timed out|refused", output))) == (1, True), output
    node1.check(f"""
        swarmctl service create --name peer --network back --mode replicated-job \
          --restart-condition none --constraint node.hostname==node2 host {CURL} back:81
    """)


def test_step_9_adds_two_managers(servers, node1):
    (promote,) = blocks("9.")
    servers[2].check("docker tag example busybox")  # the image of the connectivity check
    node1.check(promote)
    for server in servers:
        server.wait(HAS_THREE_MANAGERS)


def test_maintenance_reboots_a_node(cloud, servers, node1):
    reboot_node(cloud, servers[1], node1)
    assert placement(node1, "shop_web") == ["node1", "node2", "node3"]


def test_backups_are_valid(node1):
    create_backups(node1)


def test_step_10_drains_a_node(cloud, node1):
    (drain,) = blocks("10.")
    node1.check(drain)
    assert set(placement(node1, "web")) == {"node1", "node2"}
    assert releases(cloud) == {2}


@pytest.mark.parametrize("stop", [Cloud.power_off, Cloud.cut_power])
def test_node_and_its_data_return_after_a_boot(cloud, servers, node1, stop):
    stop(cloud, node1)
    servers[1].wait("swarmctl node update --label-add written=yes node2")
    cloud.power_on(node1)
    node1.wait(HAS_THREE_MANAGERS)
    for address in ADDRESSES:
        cloud.client.wait(f"""{shop_request(address)} | grep '"shipped":"1"'""")


def test_doctor_finds_no_network_or_boot_problem(servers):
    findings = json.loads(servers[2].run("swarmd doctor --json")[1])
    shared_with_test_host = {"cgroups", "clock", "disk"}
    assert [f for f in findings if f["fix"] and f["check"] not in shared_with_test_host] == []


def test_step_11_cleans_up(servers, node1):
    remove, leave = blocks("11.")
    node1.check(remove)
    for server in reversed(servers):
        server.check(leave)
        assert "swarmd" not in server.check("nft list tables; ip link")
        assert server.run("pgrep 'gunicorn|httpd|etcd|nginx'") == (1, "")


def test_purge_keeps_the_application_data(node1):
    node1.check("apt purge swarmd")
    assert node1.check("find /etc /opt /usr -name '*swarm[dc]*'") == ""
    assert node1.check("find /var/lib/swarmd-apps/data -name appendonlydir")
