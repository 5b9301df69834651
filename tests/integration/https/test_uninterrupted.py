"""A site on three managers stays available through renewals and routine operations."""

import contextlib
import itertools
import signal
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.integration.https.sites import OPTIONS
from tests.integration.https.visitors import CHAT, Visitors, websocket
from tests.interop.net_nodes import ctl, restart
from tests.support.apps.system_python import PYTHON, require_modules
from tests.support.consistency import quorum
from tests.support.network.networks import Lan, NetNode, lan
from tests.support.servers.acme import Client, pebble

LIFETIME = 60  # seconds; a renewal has a third of this to reach every node
STACK = f"""
services:
  web:
    image: host
    user: root
    command: {PYTHON} -m gunicorn --threads 4 web:app
    x-swarmd: {{artifact: ./web, auto_port: true, health_http: /, domains: [shop.test]}}
    healthcheck: {{interval: 1s, timeout: 20s, start_period: 60s}}
    deploy:
      replicas: 3
      update_config: {{order: start-first, parallelism: 2, monitor: 1s}}
      rollback_config: {{order: start-first, parallelism: 2, monitor: 1s}}
  chat:
    image: host
    user: root
    command: {PYTHON} chat.py
    x-swarmd: {{artifact: ./chat, auto_port: true, domains: [chat.test]}}
    deploy:
      placement: {{constraints: [node.hostname == node1]}}
"""
WEB = """
def app(environ, start_response):
    body = b"release %d" + environ["wsgi.input"].read()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]
"""


@pytest.fixture
def net() -> Iterator[Lan]:
    require_modules("gunicorn", "websockets")
    if reason := quorum.skip_reason():
        pytest.skip(reason)
    with lan() as net:
        yield net


@pytest.fixture
def managers(net: Lan) -> Iterator[quorum.Managers]:
    """Three managers under supervisord, which `swarmd restart` requires."""
    with contextlib.ExitStack() as stack:
        nodes = [NetNode(net.host(), f"--hostname=node{n}", *OPTIONS) for n in (1, 2, 3)]
        first, *others = map(stack.enter_context, nodes)
        first.environment["SWARMD_STORE"] = "etcd"
        first.start()
        for node in others:
            node.environment |= quorum.join_environment(first)
            node.start()
        managers = quorum.Managers(nodes)
        managers.wait_healthy()
        yield managers


def deploy(node: NetNode, project: Path, release: int, stack: str = STACK) -> None:
    files = {"compose.yml": stack, "web/web.py": WEB % release, "chat/chat.py": CHAT}
    for name, text in files.items():
        (project / name).parent.mkdir(exist_ok=True)
        (project / name).write_text(text)
    ctl(node, "stack", "deploy", "-c", str(project / "compose.yml"), "shop")


def replace_leader(managers: quorum.Managers) -> None:
    """Suspend the leader's processes until another manager leads, and then kill them."""
    leader = managers.leader
    pids = quorum.host_pids(leader)
    with quorum.suspend(pids):
        managers.wait_replaced(leader)
        quorum.signal_all(pids, signal.SIGKILL)
    leader.wait_ready(without=pids[0])
    managers.wait_healthy()


def test_no_request_fails(net: Lan, managers: quorum.Managers, tmp_path: Path):
    node, outsider = managers.nodes[0], net.host()
    addresses = [manager.host.address for manager in managers.nodes]
    names = ("shop.test", "chat.test", "new.test")
    with pebble(net.host(), LIFETIME) as ca, contextlib.ExitStack() as stack:
        for name, address in zip(names, addresses, strict=True):
            ca.set_addresses(name, address)  # Each node answers the challenges for one name.
        ctl(node, "proxy", "enable", *ca.options)
        deploy(node, tmp_path, release=1)
        visitors = Visitors(Client(outsider, ca.root), addresses)
        visitors.add("shop.test")
        visitors.add("chat.test", status=426, bodies=[None])  # Upgrade Required
        for address in addresses:
            stack.enter_context(websocket(outsider, address, ca.root))
        stack.enter_context(visitors.running())

        visitors.step = "release"
        deploy(node, tmp_path, release=2)
        visitors.wait_response("release 2 posted")

        visitors.step = "rollback"
        ctl(node, "stack", "rollback", "shop")
        visitors.wait_response("release 1 posted")

        # A leader that dies during an order wastes it, so the change follows a renewal.
        visitors.step = "first renewal"
        visitors.wait_renewals(1)

        visitors.step = "leader change"
        replace_leader(managers)

        visitors.step = "new domain"
        deploy(node, tmp_path, release=1, stack=STACK.replace("shop.test", "shop.test, new.test"))
        visitors.add("new.test")

        visitors.step = "drain"
        ctl(node, "node", "drain", "--wait", "node3")

        visitors.step = "restart"
        restart(managers.followers[0])

        visitors.step = "second renewal"
        visitors.wait_renewals(2)

        visitors.wait(
            lambda: ca.orders == ca.issued == sum(len(visitors.certificates(n)) for n in names),
            "every node to serve the certificate of every order",
        )
    for name in names:
        for old, new in itertools.pairwise(visitors.certificates(name)):
            age = new.not_valid_before_utc - old.not_valid_before_utc
            assert age.total_seconds() >= LIFETIME * 2 / 3 - 2, f"{name} was issued twice"
