"""VXLAN packets bypass conntrack, on two nodes with a router between them."""

import contextlib
import shutil
import sys
from collections.abc import Iterator

import pytest

from tests.integration.networks.cluster import Cluster, connects, recipe, sh
from tests.support.network.networks import Host, NetNode, lan
from tests.support.nodes.cluster import wait

OPTIONS = ("--networks=auto", "--engine-addr=supervisor://")
# The worker has only a private IPv4 address, as on most clouds.
ROUTER = """
sysctl -w net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1
ip address add fd77::3/64 dev lan0 nodad; ip address add 10.0.0.2/24 dev lan0
ip address add fd78::3/64 dev lan1 nodad; ip address add 192.168.9.3/24 dev lan1
nft 'table ip nat {
  chain pre { type nat hook prerouting priority -100; ip daddr 10.0.0.2 dnat to 192.168.9.2; }
  chain post { type nat hook postrouting priority 100; ip saddr 192.168.9.2 snat to 10.0.0.2; }
}'
"""
WORKER = """
ip link set lan0 up
ip address add fd78::2/64 dev lan0 nodad; ip route add default via fd78::3
ip address add 192.168.9.2/24 dev lan0; ip route add default via 192.168.9.3
"""
MANAGER = "ip address add fd77::1/64 dev lan0 nodad; ip route add default via fd77::3"


@contextlib.contextmanager
def routed_cluster(manager_address: str) -> Iterator[Cluster]:
    if not all(map(shutil.which, ("conntrack", "wg", "wireguard-go"))):
        pytest.skip("requires conntrack and WireGuard")
    # ufw and firewalld also drop invalid packets.
    rules = recipe("nft").replace("ct state est", "ct state invalid drop; ct state est")
    if "[" in manager_address:
        rules = rules.replace("ip saddr 10.0.0.0/24", "ip6 saddr fd00::/8")
    with (
        lan() as net,
        NetNode(net.host(), *OPTIONS, f"--advertise-remote-api={manager_address}") as manager,
        NetNode(net.host(), *OPTIONS) as worker,
    ):
        router = net.host()
        sh(worker.host, "ip link del lan0")
        sh(router, f"ip link add lan1 up type veth peer lan0 netns {worker.host.name}{ROUTER}")
        for node, script in ((manager, MANAGER), (worker, WORKER)):
            sh(node.host, f"{script}\nnft -f -", rules)
        manager.remote = "[::]:4242"
        manager.run()
        worker.join(manager_address, manager.worker_token)
        yield Cluster(net, [manager, worker], router)


def python(host: Host, code: str) -> None:
    sh(host, f"{sys.executable} -S", f"from socket import *\n{code}")


def count_entries(host: Host) -> int:
    script = "for family in ipv4 ipv6; do conntrack -L -f $family -p udp --dport 4789; done"
    return len(sh(host, script).splitlines())


def check_network(cluster: Cluster, name: str, port: int, *options: str) -> None:
    hosts = [node.host for node in cluster.nodes]
    cluster.ctl("network", "create", *options, name)
    for index in (0, 1):
        cluster.serve(f"{name}{index}", index, port, f"--network={name}")
    target = cluster.address(f"{name}1"), port
    wait(lambda: connects(hosts[0], *target), "a connection")
    before = sum(map(count_entries, hosts))  # A new device sends packets before it has its rules.
    python(hosts[0], f"for _ in range(500): create_connection({target}, 20).recv(1)")
    assert sum(map(count_entries, hosts)) <= before


def test_node_behind_nat_and_other_users_of_the_port():
    with routed_cluster("10.0.0.1:4242") as cluster:
        check_network(cluster, "plain", 81)
        check_network(cluster, "secret", 82, "--opt=encrypted")

        host = cluster.nodes[0].host
        sh(host, "ip link add other up type vxlan id 42 dstport 4789 remote 10.0.0.3")
        sh(host, "ip address add 192.168.42.1/24 dev other")
        python(host, "socket(type=SOCK_DGRAM).sendto(b'', ('192.168.42.2', 9))")
        wait(lambda: sh(host, "conntrack -L -p udp --dport 4789 -d 10.0.0.3"), "a tracked packet")


def test_ipv6_path_mtu_is_discovered():
    with routed_cluster("[fd77::1]:4242") as cluster:
        check_network(cluster, "plain", 81)

        host, target = cluster.nodes[0].host, (cluster.address("plain1"), 9)
        sh(host, "nft insert rule inet filter input icmpv6 type packet-too-big @th,112,8 6 drop")
        sh(cluster.outsider, "ip link set lan1 mtu 1300")  # That rule keeps TCP from finding this.
        python(host, f"socket(type=SOCK_DGRAM).sendto(bytes(1350), {target})")
        wait(lambda: "mtu 1300" in sh(host, "ip route get fd78::2"), "the path's MTU")
