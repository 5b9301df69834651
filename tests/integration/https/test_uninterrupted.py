"""A site on three managers stays available through renewals and routine operations."""

import contextlib
import itertools
import signal
import subprocess
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException
from pathlib import Path

import pytest
from cryptography import x509

from tests.integration.https.sites import OPTIONS
from tests.interop.net_nodes import ctl, restart
from tests.support import quorum
from tests.support.acme import Client, pebble
from tests.support.cluster import wait
from tests.support.networks import Host, Lan, NetNode, lan
from tests.support.system_python import PYTHON, require_modules

LIFETIME = 60  # seconds; a renewal has a third of this to reach every node
STACK = f"""
services:
  web:
    image: host
    command: {PYTHON} -m gunicorn --threads 4 web:app
    x-swarmd: {{artifact: ./web, auto_port: true, health_http: /, domains: [shop.test]}}
    healthcheck: {{interval: 1s, timeout: 20s, start_period: 60s}}
    deploy:
      replicas: 3
      update_config: {{order: start-first, parallelism: 2, monitor: 1s}}
      rollback_config: {{order: start-first, parallelism: 2, monitor: 1s}}
  chat:
    image: host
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
CHAT = """
import asyncio, os, websockets
async def echo(connection):
    async for message in connection:
        await connection.send(message)
async def main():
    async with websockets.serve(echo, "0.0.0.0", int(os.environ["PORT"]), ping_interval=None):
        await asyncio.Future()
asyncio.run(main())
"""
CHAT_CLIENT = """
import asyncio, ssl, sys, websockets
async def main(address, root, name):
    tls = dict(ssl=ssl.create_default_context(cadata=root), server_hostname=name)
    async with websockets.connect(f"wss://{name}", host=address, **tls) as chat:
        for line in sys.stdin:
            await chat.send(line)
            print(await asyncio.wait_for(chat.recv(), 20), end="", flush=True)
asyncio.run(main(*sys.argv[1:]))
"""


class Visitors:
    """Sends requests to every node, and records the failures and the certificates."""

    def __init__(self, client: Client, addresses: list[str]) -> None:
        self._client = client
        self._addresses = addresses
        self._sites: list[tuple[str, bytes | None, int]] = []
        self._certificates: dict[tuple[str, str], set[x509.Certificate]] = defaultdict(set)
        self.step = "start"
        self.responses = Counter[str]()
        self.failures: list[str] = []

    def add(self, name: str, status: int = 200, bodies=(None, b" posted")) -> None:
        """Wait until every node serves the name. From then on, no request may fail."""
        for address in self._addresses:
            self._client.wait(address, f"https://{name}", status)
        self._sites = self._sites + [(name, body, status) for body in bodies]

    def certificates(self, name: str) -> list[x509.Certificate]:
        """Return the certificates that all nodes have served, oldest first."""
        served = [self._certificates[name, address].copy() for address in self._addresses]
        return sorted(set.intersection(*served), key=lambda leaf: leaf.not_valid_before_utc)

    def wait(self, condition: Callable[[], object], description: str) -> None:
        wait(lambda: self.failures or condition(), description, 2 * LIFETIME)
        assert self.failures == []

    def wait_response(self, text: str) -> None:
        count = self.responses[text]
        self.wait(lambda: self.responses[text] > count, text)

    def wait_renewals(self, count: int) -> None:
        names = ("shop.test", "chat.test")
        self.wait(lambda: all(len(self.certificates(name)) > count for name in names), "renewals")

    @contextlib.contextmanager
    def running(self) -> Iterator[None]:
        stop = threading.Event()

        def visit(address: str) -> None:
            while not stop.wait(0.1):
                for site in self._sites:
                    self._send(address, *site)

        with ThreadPoolExecutor(len(self._addresses)) as threads:
            results = threads.map(visit, self._addresses)
            try:
                yield
            finally:
                stop.set()
            list(results)
        assert self.failures == []

    def _send(self, address: str, name: str, body: bytes | None, status: int) -> None:
        request = f"{'POST' if body else 'GET'} {name} at {address}"
        try:
            response = self._client.request(address, f"https://{name}", body)
        except (OSError, HTTPException) as error:
            self.failures.append(f"{self.step}: {request}: {error!r}")
            return
        if response.status != status or not response.text.encode().endswith(body or b""):
            self.failures.append(f"{self.step}: {request}: {response.status} {response.text}")
        self.responses[response.text] += 1
        self._certificates[name, address].add(response.certificate)


@contextlib.contextmanager
def websocket(host: Host, address: str, root: str, name: str = "chat.test") -> Iterator[None]:
    """Keep one connection open for the block. It must echo before and after."""
    command, pipe = host.enter(PYTHON, "-c", CHAT_CLIENT, address, root, name), subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True) as process:
        print("before", file=process.stdin, flush=True)
        assert process.stdout.readline() == "before\n"
        yield
        assert process.communicate("after\n")[0] == "after\n"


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
