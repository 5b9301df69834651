"""Clusters with the default listen address on hosts that have only one IP version."""

import contextlib
import re
import shutil
import subprocess

import pytest

from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait

IPV4_ROUTE = "ip route add default dev lan0"
IPV6_ONLY = """
    ip -4 address flush dev lan0
    ip address add fd77::$1/64 dev lan0 nodad
    ip -6 route add default dev lan0
"""


@contextlib.contextmanager
def cluster(size, setup, role):
    """Yield the printed join address, and the nodes after they have joined through it."""
    with lan() as net, contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(NetNode(net.host())) for _ in range(size)]
        for number, node in enumerate(nodes, 1):
            subprocess.run(node.host.enter("sh", "-ec", setup, "-", str(number)), check=True)
        nodes[0].run()
        instructions = nodes[0].ctl("cluster", "join-token", role).stdout
        address, token = re.search(r"--join-addr (\S+) --join-token (\S+)", instructions).groups()
        for node in nodes[1:]:
            node.join(address, token)
        yield address, nodes


@pytest.mark.parametrize("setting", ["conf/all/disable_ipv6", "bindv6only"])
def test_ipv4_works_with_any_ipv6_setting(setting):
    setup = f"echo 1 >/proc/sys/net/ipv6/{setting}; {IPV4_ROUTE}"
    with cluster(2, setup, "worker") as (address, (manager, worker)):
        assert address == "10.0.0.1:4242"
        assert manager.node(worker.id).status.addr == "10.0.0.2"


@pytest.mark.skipif(not shutil.which("etcd"), reason="etcd is not installed")
def test_three_ipv6_managers_survive_the_loss_of_the_first():
    with cluster(3, IPV6_ONLY, "manager") as (address, (first, second, third)):
        assert address == "[fd77::1]:4242"
        wait(lambda: third.ctl("node", "ls").stdout.count("Reachable") == 2, "three managers", 120)
        for number, node in enumerate((first, second, third), 1):
            assert third.node(node.id).manager_status.addr == f"[fd77::{number}]:4242"
        first.kill_all()
        update = ("node", "update", "--label-add=written=yes", third.id)
        wait(lambda: second.ctl(*update).returncode == 0, "a new leader", 120)
