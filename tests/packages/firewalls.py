"""The manual's recipes and the fixes from `swarmd doctor`, with Debian 13's ufw and firewalld."""

import json

import pytest

from tests.packages.two_servers import ADDRESSES, FIREWALLS, SUBNET, recipe, start_cluster


@pytest.fixture(scope="module")
def servers(cloud):
    return start_cluster(cloud)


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
    for address in ADDRESSES:
        cloud.client.wait(f"echo ping | busybox nc -w 2 {address} 8080 | grep ping", 60)
    assert servers[0].check("swarmctl node check") == "all 2 nodes can reach each other"
    for server in servers:
        server.check(reset)
