"""A node starts the DNS process only for a task that uses it, and never an idle `nft`."""

import os
import signal
import subprocess
import sys

from tests.integration.networks.cluster import sh
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from tests.support.nodes.sandbox import ctl

QUERY = """import dns.message, dns.query
assert dns.query.udp(dns.message.make_query("web.swarm", "A"), "127.83.0.1", 1).answer"""
CLIENT = ("host", "sh", "-c", "getent hosts client web.swarm && touch $0 && exec sleep 1d")


def test_names_resolve_with_and_without_the_dns_process(tmp_path):
    def resolves():
        command = node.host.enter(sys.executable, "-c", QUERY)
        return subprocess.run(command, capture_output=True, check=False).returncode == 0

    def restart_agent():
        os.kill(pid := node.worker_pid("agent"), signal.SIGKILL)
        node.wait_ready(without=pid)
        wait(resolves, "an answer")

    with (
        lan() as net,
        NetNode(net.host(), "--networks=auto", "--engine-addr=supervisor://") as node,
    ):
        node.run()
        ctl(node, "service", "create", "-d", "--name=web", "-p8000:80", "host", "sleep", "1d")
        wait(resolves, "an answer")
        restart_agent()
        assert not node.worker_pid("names")
        wait(lambda: "swarmd-keep" in sh(node.host, "nft list tables"), "the agent's table")
        assert "nft --interactive" not in node.processes().values()
        kept = sh(node.host, "nft flush ruleset; nft list table ip swarmd-keep")
        assert 'iifname "sw*" fib daddr type local ct original zone set 65535' in kept
        wait(resolves, "restored rules")
        node.clear_log()

        ctl(node, "network", "create", "--driver=overlay", "back")
        flags = ("-d", "--name=client", "--network=back", "--restart-condition=none")
        ctl(node, "service", "create", *flags, *CLIENT, str(tmp_path / "resolved"))
        wait((tmp_path / "resolved").exists, "the task's first query")
        wait(lambda: node.worker_pid("names"), "the DNS process")
        server = node.worker_pid("names")
        restart_agent()
        assert server == node.worker_pid("names")

        ctl(node, "service", "rm", "client")
        wait(lambda: not node.worker_pid("names"), "the DNS process to exit")
        wait(resolves, "an answer")
        assert "modified by another program" not in node.log
        ctl(node, "service", "rm", "web")
        wait(lambda: "swarmd-names" not in sh(node.host, "nft list tables"), "no rules")
