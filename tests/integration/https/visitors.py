"""Clients that notice any interruption of a site."""

import contextlib
import subprocess
import threading
from collections import Counter, defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPException

from cryptography import x509

from tests.support.apps.system_python import PYTHON
from tests.support.network.networks import Host
from tests.support.nodes.cluster import wait
from tests.support.servers.acme import Client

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
        wait(lambda: self.failures or condition(), description, 120)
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
