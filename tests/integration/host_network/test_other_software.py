"""Services stay reachable beside a VPN, systemd-networkd, a DNS service and a firewall reload."""

import contextlib
import os
import signal
import socket
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.fakes.running_node import freeze
from tests.support.host.namespaces import enter_network_namespace
from tests.support.network.networks import NetNode, lan
from tests.support.network.two_hosts import STUB, VPN_RULES, Site, ask, sh
from tests.support.nodes.cluster import wait


@contextlib.contextmanager
def without_repairs(*nodes):
    pids = [node.worker_pid(name) for node in nodes for name in ("agent", "names")]
    pids += [node.pid for node in nodes]  # A parent would replace its frozen subprocesses.
    for pid in pids:
        freeze(pid)
    try:
        yield
    finally:
        for pid in pids:
            os.kill(pid, signal.SIGCONT)


def has_usual_priorities(node):
    priorities = {int(line.partition(":")[0]) for line in sh(node, "ip rule").splitlines()}
    return priorities == {0, 100, 101, 32766, 32767}


def connect(host, address, port):
    with ThreadPoolExecutor(1) as thread:
        thread.submit(enter_network_namespace, f"/run/netns/{host.name}").result()
        return thread.submit(socket.create_connection, (address, port), 60).result()


@pytest.mark.parametrize("name", VPN_RULES)
def test_vpn_that_starts_later_takes_no_traffic(site, name):
    with site.vpn(VPN_RULES[name]):
        wait(lambda: ask(site.client, "100.64.0.1") == "web", "a VPN client's response")
        site.wait_healthy()


def test_open_connection_to_a_virtual_ip_survives_the_start_of_a_vpn(site):
    # Otherwise, a forgotten connection is translated again, and happens to get the same task.
    sh(site.first, "echo 0 >/proc/sys/net/netfilter/nf_conntrack_tcp_loose")
    virtual_ip = sh(site.task("app"), "getent hosts web").split()[0]
    with connect(site.first.host, virtual_ip, 80) as connection, contextlib.ExitStack() as stack:
        assert b"web" == connection.recv(9)
        with without_repairs(site.first):
            stack.enter_context(site.vpn(VPN_RULES["no priority"]))
            connection.sendall(b"ping")
        assert b"ping" == connection.recv(9)


def test_strict_reverse_path_filter_with_marks(site):
    settings = "/proc/sys/net/ipv4/conf/all/src_valid_mark /proc/sys/net/ipv4/conf/all/rp_filter"
    for node in (site.first, site.second):
        sh(node, f"echo 1 | tee {settings}")
    assert "web" == ask(site.client, site.first.host.address)


def test_rules_of_an_older_release_are_replaced(site):
    wait(lambda: has_usual_priorities(site.first), "the end of the previous test's repairs")
    rules = sh(site.first, "ip -details rule")
    (mark,) = (word for word in rules.split() if word.startswith("0x5d"))
    sh(site.first, f"ip rule add pref 32765 fwmark {mark} lookup {int(mark, 16)}")
    wait(lambda: rules == sh(site.first, "ip -details rule"), "the removal")


def test_systemd_networkd_deletes_no_rule(site):
    wait(lambda: has_usual_priorities(site.first), "the end of the previous test's repairs")
    rules = sh(site.first, "ip rule")
    with without_repairs(site.first), site.first.networkd():
        assert rules == sh(site.first, "ip rule")
        assert "web" == ask(site.client, site.first.host.address)


def test_tasks_keep_their_resolver_when_the_host_replaces_its_file(site):
    flags = ("--detach", "--network=back", "--sandbox", f"--constraint=node.id=={site.first.id}")
    site.ctl("service", "create", "--name=confined", *flags, "host", "sleep", "1d")
    tasks = [site.task("app"), site.task("confined")]

    def resolve():
        return [bool(sh(task, "getent hosts web || true")) for task in tasks]

    replace = "echo nameserver 127.0.0.54 >{0}.new; mv {0}.new {0}".format
    with without_repairs(site.first):
        sh(site.first, replace(STUB))
        assert all("127.0.0.54" not in sh(task, "cat /etc/resolv.conf") for task in tasks)
    assert all(resolve())
    for script in (
        replace("/etc/resolv.conf"),
        f"rm /etc/resolv.conf; cp {STUB} /etc/resolv.conf",
        f"ln -sf {STUB} /etc/resolv.conf",
    ):
        sh(site.first, script)
        wait(lambda: all(resolve()), script)
    assert "nameserver 127.0.0.54\n" == sh(site.first, "cat /etc/resolv.conf")


def test_open_connections_survive_a_flushed_ruleset(site):
    nodes, virtual_ip = (
        (site.first, site.second),
        sh(site.task("app"), "getent hosts web").split()[0],
    )
    with (
        connect(site.client, site.first.host.address, 8080) as forwarded,
        connect(site.client, site.second.host.address, 8080) as direct,
        connect(site.first.host, virtual_ip, 80) as balanced,
    ):
        connections = (forwarded, direct, balanced)
        assert [b"web"] * 3 == [connection.recv(9) for connection in connections]
        with without_repairs(*nodes):
            for node in nodes:
                sh(node, "nft flush ruleset")
            for connection in connections:
                connection.sendall(b"ping")
        assert [b"ping"] * 3 == [connection.recv(9) for connection in connections]
    site.wait_healthy()


def test_rules_are_added_when_docker_recreates_its_chain(site):
    sh(site.first, "iptables -N DOCKER-USER; iptables -A FORWARD -j DOCKER-USER")
    sh(site.first, "iptables -P FORWARD DROP")
    site.wait_healthy()
    sh(site.first, "iptables -F DOCKER-USER")
    site.wait_healthy()


def test_single_server_leaves_the_vxlan_port_to_another_program():
    with (
        lan() as net,
        NetNode(net.host(), "--networks=auto", "--engine-addr=supervisor://") as node,
    ):
        sh(node.host, "ip link add other up type vxlan dstport 4789 external")
        node.run()
        site = Site(node, node, net.host())
        site.ctl("network", "create", "back")
        site.serve("web", node, 80, "--network=back", "--publish=8080:80")
        wait(lambda: ask(site.client, node.host.address) == "web", "the published port")
        wait(lambda: ask(site.task("web"), "web", 80) == "web", "the virtual IP")
