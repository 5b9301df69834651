"""A small cluster with the proxy, and an application that shows what it receives."""

import contextlib
import json
import subprocess
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import psutil

from swarmd.state.state_dir import StateDir
from tests.interop.net_nodes import ctl
from tests.support.apps.system_python import PYTHON
from tests.support.network.networks import Host, Lan, NetNode
from tests.support.nodes.cluster import wait
from tests.support.servers.acme import Client, Response

OPTIONS = ("--networks=auto", "--engine-addr=supervisor://")
APPLICATION = r"""
import http.server, json, os, threading
next_event = threading.Event()
class Handler(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        size = len(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        self.send_response(200)
        if self.path == "/events":
            self.send_header("Content-Type", "text/event-stream")
        self.end_headers()
        if self.path == "/events":
            self.wfile.write(b"data: first\n\n")
            next_event.wait()
            self.wfile.write(b"data: second\n\n")
            return
        if self.path == "/large":
            self.wfile.write(b" " * (60 << 20))
        if self.path == "/next":
            next_event.set()
        self.wfile.write(json.dumps({**self.headers, "size": size, "pid": os.getpid()}).encode())
    do_POST = do_GET
http.server.ThreadingHTTPServer(("", int(os.environ["PORT"])), Handler).serve_forever()
"""


@dataclass
class Cluster:
    manager: NetNode
    outside: Host
    """The clients' host."""

    def ctl(self, *args: str) -> str:
        return ctl(self.manager, *args)

    def fails(self, *args: str) -> str:
        result = self.manager.ctl(*args)
        assert result.returncode != 0, result.stdout
        return " ".join(result.stderr.split())

    def create(self, name: str, domains: str, *options: str) -> str:
        """Run the application, and return the command's warnings."""
        result = self.manager.ctl(
            *("service", "create", f"--name={name}", "--auto-port", f"--domains={domains}"),
            *("--update-monitor=1ms", *options, "host", PYTHON, "-c", APPLICATION),
        )
        assert result.returncode == 0, result.stderr
        return result.stderr

    def domains(self) -> dict[str, dict[str, str]]:
        rows = map(json.loads, self.ctl("domain", "ls", "--format={{json .}}").splitlines())
        return {row["Domain"]: row for row in rows}

    def wait_error(self, name: str, text: str) -> str:
        with contextlib.suppress(AssertionError):
            wait(lambda: text in self.domains()[name]["Error"], text, 60)
        error = self.domains()[name]["Error"]
        assert text in error
        return error

    def client(self) -> Client:
        """Return a client that trusts the local CA."""
        return Client(self.outside, self.ctl("proxy", "ca"))

    def get(self, url: str, status: int = 200, node: NetNode | None = None) -> Response:
        return self.client().wait((node or self.manager).host.address, url, status)


@contextlib.contextmanager
def single_node(net: Lan) -> Iterator[Cluster]:
    with NetNode(net.host(), "--hostname=node1", *OPTIONS) as node:
        node.run()
        yield Cluster(node, net.host())


def nginx_master(node: NetNode) -> psutil.Process | None:
    with contextlib.suppress(OSError, ValueError, psutil.Error):
        return psutil.Process(int((nginx_directory(node) / "nginx.pid").read_text()))
    return None


def nginx_directory(node: NetNode) -> Path:
    return StateDir(node.state_dir).volatile.nginx


def is_listening(host: Host, port: int) -> bool:
    command = host.enter("ss", "-Hltn", f"sport = :{port}")
    return bool(subprocess.run(command, capture_output=True, check=True).stdout)


def self_signed(directory: Path, name: str, key: str = "rsa:2048", days: int = 90) -> Path:
    """Write a key followed by its certificate, with Windows line ends."""
    command = ["openssl", "req", "-x509", "-nodes", "-newkey", key, "-days", str(days)]
    command += ["-subj", "/CN=test", "-addext", f"subjectAltName=DNS:{name}", "-keyout", "-"]
    pem = subprocess.run(command, capture_output=True, check=True).stdout
    path = directory / f"{len(list(directory.iterdir()))}.pem"
    path.write_bytes(pem.replace(b"\n", b"\r\n"))
    return path


def send(cluster: Cluster, url: str, body: bytes | None = None, **headers: str):
    headers = {name.replace("_", "-"): value for name, value in headers.items()}
    return cluster.client().request(cluster.manager.host.address, url, body, headers)


def include(cluster: Cluster, path: Path, text: str, domain: str = "other.internal"):
    path.write_text(text)
    options = [f"--domain={domain}"] if domain else []
    return cluster.manager.ctl("proxy", "include", *options, str(path))


@contextlib.contextmanager
def default_nginx(host: Host, directory: Path) -> Iterator[None]:
    """Run an nginx on port 80, as Debian's package does."""
    (config := directory / "nginx.conf").write_text(
        f"daemon off; pid {directory}/pid; events {{}} http {{ access_log off; server {{}} }}"
    )
    with subprocess.Popen(host.enter("nginx", "-c", str(config))) as process:
        try:
            wait(lambda: is_listening(host, 80), "the other nginx")
            yield
        finally:
            process.terminate()
