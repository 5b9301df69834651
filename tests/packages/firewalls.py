"""The manual's recipes and the fixes from `swarmd doctor`, with Debian 13's ufw and firewalld."""

import itertools
import json
import re

import pytest

from tests.packages.two_servers import ADDRESSES, FIREWALLS, SUBNET, recipe, start_cluster


@pytest.fixture(scope="module")
def servers(cloud):
    servers = start_cluster(cloud)
    servers[0].check("""
        systemd-run busybox httpd -f -p 127.0.0.1:25
        swarmctl service create --name private --private-network --host-port 25 --sandbox \
          --user nobody --network back --constraint node.role==manager --publish 8081:80 \
          host busybox nc -ll -p 80 -e cat
    """)
    return servers


def findings(server):
    return [
        f for f in json.loads(server.run("swarmd doctor --json")[1]) if f["check"] == "firewall"
    ]


@pytest.mark.parametrize("source", ["manual", "doctor"])
@pytest.mark.parametrize("name", FIREWALLS)
def test_rules_open_published_ports_and_names(cloud, servers, name, source):
    enable, reload, reset = FIREWALLS[name]
    for server in servers:
        server.check(enable)
        fixes = dict.fromkeys(f["fix"].replace("NODE_SUBNET", SUBNET) for f in findings(server))
        assert all(fixes)
        server.check(recipe(name) if source == "manual" else "\n".join(fixes))
        server.check(reload)
        (finding,) = findings(server)
        assert f"open even if {name} does not list them" in finding["message"]
    for address, port in itertools.product(ADDRESSES, (8080, 8081)):
        cloud.client.wait(f"echo ping | busybox nc -w 2 {address} {port} | grep ping", 60)
    for target in ("web 80", "localhost 25", f"{ADDRESSES[1]} 8080"):
        servers[0].wait(f"swarmctl exec private busybox nc -w 2 {target} -e true", 60)
    assert servers[0].check("swarmctl node check") == "all 2 nodes can reach each other"
    for server in servers:
        server.check(reset)


def test_blocked_overlay_traffic_is_a_problem_and_an_alert(servers):
    manager, worker = servers
    manager.check("swarmctl cluster update --alert-webhook http://127.0.0.1:9/")
    worker.check("""
        nft 'add table inet block; add chain inet block in { type filter hook input priority 0; }'
        nft add rule inet block in udp dport 4789 drop
    """)
    text = r"node2 \(10.0.0.2\) is blocked: allow port 4789/udp"
    manager.wait(f"swarmctl alert ls --format json | grep -E '{text}'", 120)
    for command in ("swarmd", "swarmctl"):
        status, output = manager.run(f"{command} status --check")
        assert (status, len(re.findall(text, " ".join(output.split())))) == (4, 1), output
    worker.check("nft delete table inet block")
    manager.wait("swarmd status --check", 60)
