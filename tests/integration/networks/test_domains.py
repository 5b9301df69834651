"""The port, ownership and certificate secret of a service with domains, on real nodes."""

import json
import shutil
from collections.abc import Iterator

import pytest

from swarmd import api
from swarmd.rules.networking import domains
from tests.integration.networks.cluster import Cluster, connects
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait
from workers.agent.executors.supervisor.isolation import cgroup_mount

NODE, PYTHON = "10.0.0.1", "/usr/bin/python3"
SERVER = """
import http.server, os, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        headers = self.headers["Host"], self.headers["X-Forwarded-Proto"]
        self.send_response(200 if headers == (sys.argv[1], "https") else 400)
        self.end_headers()
class Server(http.server.ThreadingHTTPServer):
    server_bind = http.server.socketserver.TCPServer.server_bind
Server(("", int(os.environ.get("PORT", 8000))), Handler).serve_forever()
"""


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    if cgroup_mount() is None or not shutil.which("nft"):
        pytest.skip("requires cgroup v2 and nft")
    with lan() as net:
        hosts = [net.host() for _ in range(3)]
        flags = ("--networks=auto", "--engine-addr=supervisor://")
        with NetNode(hosts[0], *flags) as manager, NetNode(hosts[1], *flags) as worker:
            manager.run()
            worker.join(manager.address, manager.worker_token)
            yield Cluster(net, [manager, worker], hosts[2])


def get(cluster: Cluster, name: str) -> api.Service:
    services = cluster.nodes[0].call("ListServices", api.ListServicesRequest()).services
    return next(service for service in services if service.spec.annotations.name == name)


def ctl(cluster: Cluster, *args: str, fails: bool = False) -> str:
    result = cluster.nodes[0].ctl(*args)
    assert bool(result.returncode) is fails, result.stdout + result.stderr
    return result.stdout + result.stderr


def test_port_is_open_only_on_loopback_of_every_node(cluster):
    flags = ("--domains=plain.test", "--domain-port=8000", "--publish=target=8001")
    cluster.create("plain", 0, *flags, "host", PYTHON, "-Sc", SERVER)
    wait(lambda: domains.published_port(get(cluster, "plain")), "the port")
    port = domains.published_port(get(cluster, "plain"))
    for node in cluster.nodes:
        wait(lambda node=node: connects(node.host, "127.0.0.1", port), "the mesh")
    assert not connects(cluster.outsider, NODE, port)
    assert not connects(cluster.outsider, NODE, 8000)
    listing = ctl(cluster, "service", "ls")
    assert f"127.0.0.1:{port}->8000/tcp" in listing
    assert f"*:{get(cluster, 'plain').endpoint.ports[0].published_port}->8001/tcp" in listing


def test_target_that_the_user_also_publishes_stays_open(cluster):
    flags = ("--domains=both.test", "--publish=target=8002", "--env=PORT=8002")
    cluster.create("both", 0, *flags, "host", PYTHON, "-Sc", SERVER)
    wait(lambda: domains.published_port(get(cluster, "both")), "the ports")
    own, automatic = (port.published_port for port in get(cluster, "both").endpoint.ports)
    wait(lambda: connects(cluster.outsider, NODE, own), "the mesh")
    assert connects(cluster.outsider, NODE, 8002)
    assert not connects(cluster.outsider, NODE, automatic)


def deploy(cluster, directory, stack, names, *flags, fails=False, **options):
    web = {
        "image": "host",
        "user": "root",
        "command": [PYTHON, "-Sc", SERVER, f"{stack}.test"],
        "healthcheck": {"interval": "100ms", "retries": 100},
        "deploy": {"update_config": {"order": "start-first", "monitor": "100ms"}},
        "x-swarmd": {"domains": names, "domain_certificate": "tls", "health_http": "/", **options},
    }
    path = directory / "stack.json"
    path.write_text(json.dumps({"services": {"web": web}, "secrets": {"tls": {"file": "tls.pem"}}}))
    return ctl(cluster, "stack", "deploy", f"-c{path}", *flags, stack, fails=fails)


def test_stack_changes_its_names_and_certificate_without_restarts(cluster, tmp_path):
    manager, certificate = cluster.nodes[0], tmp_path / "tls.pem"
    certificate.write_text("one")
    names = ["www.shop.test=shop.test", "*.shop.test", "shop.test"]
    deploy(cluster, tmp_path, "shop", names, "--dry-run", auto_port=True)
    deploy(cluster, tmp_path, "shop", names, auto_port=True)
    first = get(cluster, "shop_web")
    port, tasks = domains.published_port(first), manager.running(first.id)
    assert first.spec.annotations.labels["swarmd.domain-certificate"] == "shop_tls"
    assert not first.spec.task.container.secrets
    assert "Unchanged" in deploy(cluster, tmp_path, "shop", names, "--dry-run", auto_port=True)
    deploy(cluster, tmp_path, "shop", names, auto_port=True)
    assert get(cluster, "shop_web").spec_version == first.spec_version

    error = deploy(cluster, tmp_path, "blog", "shop.test", auto_port=True, fails=True)
    assert "domain shop.test belongs to stack shop" in error
    assert "blog" not in ctl(cluster, "secret", "ls") + ctl(cluster, "network", "ls")

    certificate.write_text("two")
    deploy(cluster, tmp_path, "shop", [*names, "new.test"], auto_port=True)
    certificate.write_text("three")
    assert "used by the proxy" in ctl(cluster, "secret", "update", "shop_tls", str(certificate))
    assert "in use" in ctl(cluster, "secret", "rm", "shop_tls.3", fails=True)
    ctl(cluster, "secret", "rm", "shop_tls", "shop_tls.2")
    ctl(cluster, "service", "rollback", "shop_web")
    assert manager.running(first.id) == tasks

    deploy(cluster, tmp_path, "shop", names, private_network=True, domain_port=8000)
    assert domains.published_port(get(cluster, "shop_web")) == port
    wait(lambda: connects(manager.host, "127.0.0.1", port), "the new task")
