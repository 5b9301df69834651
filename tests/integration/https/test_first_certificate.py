"""A certificate arrives as soon as the name resolves to a node, and deployments report it."""

import json
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmd import api
from tests.integration.https.sites import APPLICATION, OPTIONS, Cluster, is_listening
from tests.support.apps.system_python import PYTHON
from tests.support.manual.advice import follow
from tests.support.network.networks import Lan, NetNode
from tests.support.nodes.cluster import wait
from tests.support.servers.acme import Client, Pebble, ResolvingNode, pebble

NAME, URL = "shop.test", "https://shop.test"
BALANCER = """
daemon off; master_process off; pid nginx.pid; events {}
http {
    access_log off;
    client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp;
    uwsgi_temp_path tmp; scgi_temp_path tmp;
    server { listen 80; return 301 https://$host$request_uri; }
}
"""


@pytest.fixture
def ca(net: Lan) -> Iterator[Pebble]:
    with pebble(net.host()) as ca:
        yield ca


@pytest.fixture
def cluster(net: Lan, ca: Pebble) -> Iterator[Cluster]:
    with ResolvingNode(net.host(), ca, "--hostname=node1", *OPTIONS) as node:
        node.run()
        cluster = Cluster(node, net.host())
        cluster.ctl("proxy", "enable", *ca.options)
        yield cluster


def test_certificate_follows_a_corrected_record(cluster: Cluster, ca: Pebble, tmp_path: Path):
    address, client = cluster.manager.host.address, Client(cluster.outside, ca.root)
    web = {
        "image": "host",
        "command": [PYTHON, "-c", APPLICATION],
        "x-swarmd": {"auto_port": True, "domains": [NAME, f"www.{NAME}={NAME}"]},
    }
    (file := tmp_path / "stack.yml").write_text(json.dumps({"services": {"web": web}}))
    deploy = ("stack", "deploy", f"-c{file}", "shop")
    ca.set_addresses(f"www.{NAME}", address)

    result = cluster.manager.ctl(*deploy, "--format=json")

    assert result.returncode == 0, result.stderr
    assert json.loads(result.stdout)
    assert f"Warning: {URL} has no valid certificate yet\n  the CA cannot" in result.stderr
    assert result.stderr.endswith(f"Serving https://www.{NAME}, which redirects to {NAME}\n")
    temporary = cluster.client().request(address, URL).certificate
    # After this second failure, the schedule has a delay of five minutes.
    assert "failed" in follow(cluster.manager, result.stderr, "swarmctl domain renew", status=1)
    assert cluster.client().request(address, URL).certificate == temporary
    assert cluster.domains()[NAME]["Expires"] == ""

    ca.set_addresses(NAME, address)
    first = client.wait(address, URL, seconds=30).certificate

    assert (ca.orders, ca.issued) == (4, 2)
    assert f"Serving {URL}\n" in cluster.manager.ctl("service", "update", "shop_web").stderr
    for flag in ("--quiet", "--detach"):
        assert URL not in cluster.manager.ctl(*deploy, flag).stderr
    assert cluster.ctl("domain", "renew", "Shop.Test.").startswith(f"Renewed {NAME}")
    assert client.request(address, URL).certificate.public_key() != first.public_key()


def test_load_balancer_that_redirects_to_https(net: Lan, cluster: Cluster, ca: Pebble, tmp_path):
    balancer, client = net.host(), Client(cluster.outside, ca.root)
    node = cluster.manager.host.address
    rules = f"""table ip balancer {{
        chain in {{ type nat hook prerouting priority 0; tcp dport 443 dnat to {node}; }}
        chain out {{ type nat hook postrouting priority 0; masquerade; }}
    }}"""
    subprocess.run(balancer.enter("nft", rules), check=True)
    subprocess.run(balancer.enter("sysctl", "-q", "net.ipv4.ip_forward=1"), check=True)
    (tmp_path / "conf").write_text(BALANCER)
    command = balancer.enter("nginx", f"-p{tmp_path}", "-cconf", "-estderr")
    with subprocess.Popen(command) as server:
        try:
            wait(lambda: is_listening(balancer, 80), "the load balancer")
            ca.set_addresses(NAME, balancer.address)

            assert f"Serving {URL}\n" in cluster.create("web", f"{NAME},late.test")

            assert client.request(balancer.address, URL).status == 200
            ca.set_addresses("late.test", balancer.address)
            client.wait(balancer.address, "https://late.test", seconds=30)
            assert ca.orders == 3
        finally:
            server.kill()


def test_dead_node_is_named(net: Lan, cluster: Cluster, ca: Pebble):
    manager = cluster.manager
    with NetNode(net.host(), "--hostname=node2", *OPTIONS) as worker:
        worker.join(manager.address, manager.worker_token)
        worker_id = worker.id
        assert worker.swarmd("stop", "--tasks").returncode == 0
        manager.wait_state(worker_id, api.NodeStatus.DOWN)
        ca.set_addresses(NAME, worker.host.address, manager.host.address)

        assert "node2: this node is down" in cluster.create("web", NAME)

        wait(lambda: ca.orders == 2, "the attempt for the node that answers")
        cluster.wait_error(NAME, "node2: this node is down")
        ca.set_addresses(NAME, manager.host.address)
        Client(cluster.outside, ca.root).wait(manager.host.address, URL, seconds=30)
