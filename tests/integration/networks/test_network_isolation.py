"""Isolation, forwarding, host routes and firewalls on three real nodes without Docker Engine.

The second node has a data path address and a route that overlaps the initial ingress subnet. The
third joins over IPv6.
"""

import contextlib
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator

import pytest

from tests.integration.networks.cluster import SERVER, Cluster, connects, recipe, sh
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.paths import ROOT
from workers.agent.executors.supervisor.isolation import cgroup_mount
from workers.agent.networks.overlay.desired import VXLAN_IDS

DATA_PATH = "10.0.0.102"
BEHIND = "192.168.9.2"


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    if cgroup_mount() is None or not shutil.which("nft"):
        pytest.skip("requires cgroup v2 and nft")
    with lan() as net, contextlib.ExitStack() as stack:
        hosts = [net.host() for _ in range(4)]
        for number, host in enumerate(hosts, 1):
            sh(host, f"ip address add fd77::{number}/64 dev lan0 nodad")
            sh(host, "echo 0 >/proc/sys/net/ipv4/ip_forward")
        sh(hosts[1], f"ip address add {DATA_PATH}/24 dev lan0")
        sh(hosts[1], f"ip route add 172.28.0.0/16 via {hosts[3].address}")
        options = [["--advertise-remote-api=10.0.0.1"], [f"--data-path-addr={DATA_PATH}"], []]
        nodes = [
            stack.enter_context(
                NetNode(host, "--networks=auto", "--engine-addr=supervisor://", *flags)
            )
            for host, flags in zip(hosts, options, strict=False)
        ]
        manager = nodes[0]
        manager.remote = "[::]:4242"
        manager.run()
        nodes[1].join(manager.address, manager.worker_token)
        nodes[2].join("[fd77::1]:4242", manager.worker_token)
        result = Cluster(net, nodes, hosts[3])
        for network in ("front", "back"):
            result.ctl("network", "create", network)
        result.serve("db", 1, 6380, "--network=back")
        result.serve("web", 1, 80, "--network=front", "--publish=8080:80")
        result.serve("proxy", 0, 81, "--network=front")
        result.serve("worker", 2, 82, "--network=back")
        yield result


def test_overlay_connects_ipv4_ipv6_and_data_path_addresses(cluster):
    wait(lambda: cluster.reaches("proxy", cluster.address("web"), 80), "IPv4")
    wait(lambda: cluster.reaches("worker", cluster.address("db"), 6380), "IPv6 to IPv4")
    wait(lambda: cluster.reaches("db", cluster.address("worker"), 82), "IPv4 to IPv6")
    peers = set(re.findall(r"dst (\S+)", sh(cluster.nodes[0].host, "bridge fdb show")))
    assert {DATA_PATH, "fd77::3"} <= peers
    assert cluster.nodes[1].host.address not in peers


def test_published_port_is_open_on_every_node(cluster):
    for node in cluster.nodes:
        wait(lambda node=node: connects(cluster.outsider, node.host.address, 8080), "the port")


def test_no_generated_name_can_become_an_nft_keyword(cluster):
    rules = sh(cluster.nodes[1].host, "nft list ruleset")
    names = re.findall(r"^\s*(?:chain|set|map) (\S+) \{", rules, re.MULTILINE)
    assert "sw-vxlan" in names
    assert [] == [name for name in names if not name.startswith("sw-")]


def test_subnets_avoid_the_route_of_a_node_that_joined_later(cluster):
    assert "sw" not in sh(cluster.nodes[1].host, "ip route show root 172.28.0.0/16")


def test_host_process_is_unreachable_from_other_networks(cluster):
    node, web = cluster.nodes[1].host, cluster.address("web")
    assert cluster.reaches("web", web, 80)
    for address in (cluster.address("db"), web, node.address, "127.0.0.1", "::1"):
        assert not cluster.reaches("web", address, 6380), address
    assert not cluster.reaches("proxy", web, 6380)
    assert not cluster.reaches("web", cluster.address("worker"), 82)
    for address in (node.address, "fd77::2"):
        assert not connects(cluster.outsider, address, 6380), address
    assert connects(node, cluster.address("db"), 6380)


def test_first_connection_of_a_task_is_filtered(cluster, tmp_path):
    output = tmp_path / "output"
    script = f"exec 2>{output}; : </dev/tcp/{cluster.address('db')}/6380 && echo connected >&2"
    cluster.create("early", 1, "--network=front", "host", "bash", "-c", script)
    wait(lambda: output.exists() and bool(output.read_text()), "the result")
    assert "refused" in output.read_text()


@pytest.mark.parametrize(
    ("port", "flag"),
    [(91, "--publish=published=91,target=91,mode=host"), (92, "--label=swarmd.isolate=false")],
)
def test_host_mode_port_and_exempt_service_are_open(cluster, port, flag):
    cluster.serve(f"open{port}", 1, port, "--network=back", flag)
    assert connects(cluster.outsider, cluster.nodes[1].host.address, port)


def test_default_network_of_an_older_stack_is_isolated_only_on_request(cluster):
    cluster.ctl("network", "create", "shop_default")
    flags = ("--network=shop_default", "--label=com.docker.stack.namespace=shop")
    cluster.serve("shop_web", 1, 93, *flags)
    cluster.serve("shop_db", 1, 94, *flags, "--isolate")
    assert connects(cluster.outsider, cluster.nodes[1].host.address, 93)
    assert not connects(cluster.outsider, cluster.nodes[1].host.address, 94)


def test_vxlan_from_outside_the_cluster_is_dropped(cluster):
    attachment = cluster.task("db").networks[0]
    vxlan_id, db = attachment.network.driver_state.options[VXLAN_IDS], cluster.address("db")
    sh(
        cluster.outsider,
        f"ip link add vx up type vxlan id {vxlan_id} dstport 4789 remote {DATA_PATH};"
        f"ip address add {db.rpartition('.')[0]}.250/24 dev vx",
    )
    assert not connects(cluster.outsider, db, 6380)
    rules = sh(cluster.nodes[1].host, "nft list chain inet swarmd-filter sw-vxlan")
    assert re.search(r"counter packets [1-9]", rules)
    sh(cluster.outsider, "ip link del vx")


def test_ipv6_network_is_rejected(cluster):
    assert "remove --ipv6" in cluster.nodes[0].ctl("network", "create", "--ipv6", "six").stderr


def test_encrypted_network_works_over_ipv6(cluster):
    if not (shutil.which("wg") and shutil.which("wireguard-go")):
        pytest.skip("WireGuard is not installed")
    cluster.ctl("network", "create", "--opt=encrypted", "private")
    cluster.serve("left", 0, 93, "--network=private")
    cluster.serve("right", 2, 93, "--network=private")
    wait(lambda: cluster.reaches("left", cluster.address("right"), 93), "a connection")
    cluster.ctl("service", "rm", "left", "right")
    wait(lambda: all("wg-" not in sh(node.host, "ip link") for node in cluster.nodes), "removal")


def test_nftables_recipe_allows_cluster_traffic_and_keeps_isolation(cluster):
    host = cluster.nodes[1].host
    rules = re.sub(r"ip saddr \S+ (.*)", r"\g<0>; ip6 saddr fd77::/64 \1", recipe("nft"))
    for node in cluster.nodes:
        sh(node.host, "nft -f -", f"flush ruleset\n{rules}")
    test_published_port_is_open_on_every_node(cluster)
    wait(lambda: not cluster.reaches("web", host.address, 6380), "the restored rules")
    assert cluster.nodes[0].ctl("node", "check").stdout == "all 3 nodes can reach each other\n"
    assert cluster.reaches("proxy", cluster.address("web"), 80)
    node = cluster.nodes[1]
    doctor = subprocess.run(
        node.argv("doctor"), env=node.environment, cwd=ROOT, capture_output=True, check=False
    )
    assert b"this host's rules accept" in doctor.stdout
    for node in cluster.nodes:
        sh(node.host, "nft delete table inet filter")


@pytest.mark.parametrize(
    ("rule", "message"),
    [
        ("udp dport 4789", "Is UDP port 4789 open"),
        ("udp dport 25353", "port 25353"),
        ('iifname "sw*" ct state new', "accept input and forwarding from sw*"),
    ],
)
def test_node_check_names_the_blocked_port(cluster, rule, message):
    host = cluster.nodes[1].host
    chain = f"chain input {{ type filter hook input priority 0; {rule} drop; }}"
    sh(host, "nft -f -", f"table inet block {{ {chain}; }}\n")
    result = cluster.nodes[0].ctl("node", "check", "--timeout=15")
    sh(host, "nft delete table inet block")
    assert (result.returncode, message in result.stdout) == (1, True), result.stdout


def test_node_routes_only_if_the_administrator_enables_it(cluster):
    node, server = cluster.nodes[0].host, cluster.net.host()
    sh(server, "ip link del lan0")
    sh(node, f"ip link add lan1 up type veth peer lan1 netns {server.name}")
    sh(node, "ip address add 192.168.9.1/24 dev lan1")
    sh(server, f"ip link set lan1 up; ip address add {BEHIND}/24 dev lan1")
    sh(server, "ip route add default via 192.168.9.1")
    sh(cluster.outsider, f"ip route add {BEHIND} via {node.address}")
    # The reverse path filter on the task's node needs some route to the client.
    sh(cluster.nodes[1].host, f"ip route add default via {cluster.outsider.address}")
    with subprocess.Popen(server.enter(sys.executable, "-Sc", SERVER, "80")) as process:
        try:
            wait(lambda: connects(node, BEHIND, 80), "the server")
            wait(lambda: connects(server, "192.168.9.1", 8080), "the port on a new interface")
            assert not connects(cluster.outsider, BEHIND, 80)
            sh(node, "echo 1 >/proc/sys/net/ipv4/ip_forward")
            wait(lambda: connects(cluster.outsider, BEHIND, 80), "forwarding")
        finally:
            process.kill()


def test_leave_restores_forwarding(cluster):
    node, read = cluster.nodes[2], "cat /proc/sys/net/ipv4/conf/*/forwarding"
    assert "1" in sh(node.host, read)
    subprocess.run(node.argv("leave"), env=node.environment, cwd=ROOT, check=True, timeout=60)
    assert "1" not in sh(node.host, read)
    assert "swarmd" not in sh(node.host, "nft list tables")
