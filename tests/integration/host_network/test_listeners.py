"""Tasks that listen only on loopback, or on nothing."""

import json
import sys

import pytest

from tests.support.network.two_hosts import ask, sh
from tests.support.nodes.cluster import wait

SERVER = """
import socket
server = socket.create_server(("127.0.0.1", 8090))
while True:
    server.accept()[0].sendall(b"private")
"""
ERROR = (
    "listens only on 127.0.0.1, which published port 8090/tcp cannot reach:"
    " make the program listen on 0.0.0.0"
)


def test_loopback_listener_is_reported_and_stays_private(site, tmp_path):
    node, file = site.first, tmp_path / "stack.yml"
    deploy = {
        "placement": {"constraints": [f"node.id=={node.id}"]},
        "update_config": {"monitor": "100ms"},
    }
    command = [sys.executable, "-Sc", SERVER]
    service = {
        "image": "host",
        "user": "root",
        "command": command,
        "ports": ["8090:8090"],
        "deploy": deploy,
    }
    file.write_text(json.dumps({"services": {"api": service}}))
    site.ctl("stack", "deploy", "-c", str(file), "own")
    wait(lambda: ERROR in site.ctl("service", "ps", "--no-trunc", "own_api"), "the error")

    assert ERROR in site.ctl("explain", "own_api")
    for args in (("stack", "deploy", "-c", str(file), "own"), ("service", "scale", "own_api=1")):
        assert f"Warning: own_api {ERROR}" in node.ctl(*args).stderr
    wait(lambda: "own_api" in sh(node, "nft list table ip swarmd"), "the port's rules")
    assert "private" == ask(node, "127.0.0.1", 8090)
    assert "ConnectionRefusedError" == ask(site.client, node.host.address, 8090)
    site.ctl("stack", "rm", "own")


@pytest.mark.parametrize("order", ["start-first", "stop-first"])
def test_replacement_that_listens_only_on_loopback_fails(site, tmp_path, order):
    node, file = site.first, tmp_path / "stack.yml"

    def deploy(address):
        script = SERVER.replace('"127.0.0.1", 8090', f'"{address}", int(os.environ["PORT"])')
        settings = {"order": order, "monitor": "2s"}
        service = {
            "image": "host",
            "user": "root",
            "command": [sys.executable, "-Sc", f"import os{script}"],
            "ports": ["8091:8091"],
            "x-swarmd": {"auto_port": True},
            "deploy": {
                "placement": {"constraints": [f"node.id=={node.id}"]},
                "update_config": settings,
                "rollback_config": settings,
            },
        }
        file.write_text(json.dumps({"services": {"api": service}}))
        return node.ctl("stack", "deploy", "--rollback-on-failure", "-c", str(file), "lost")

    def serving():
        return site.ctl("service", "ps", "-q", "-f", "desired-state=running", "lost_api")

    assert 0 == deploy("0.0.0.0").returncode
    before, result = serving(), deploy("127.0.0.1")
    assert (1, True) == (result.returncode, "as its predecessor did" in result.stderr)
    assert (serving() == before) == (order == "start-first")
    assert "private" == ask(site.client, node.host.address, 8091)
    site.ctl("stack", "rm", "lost")


def test_task_without_a_listener_stops_without_a_delay(site):
    flags = ("--network=back", "--replicas=2", "--update-monitor=100ms")
    slow = "--label=traefik.enable=true"  # a server would keep running for 20 s
    site.ctl("service", "create", "--name=idle", *flags, slow, "host", "sleep", "999")
    site.ctl("service", "restart", "--timeout=19", "idle")
    site.ctl("service", "rm", "idle")
