"""A published port beside plain TCP, HAProxy, and any other proxy: python -m bench.mesh.

Client and hosts are network namespaces on one switch. Every way ends at the same server, on another
host than the one that is asked, except where the name says so.
"""

import contextlib
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import click
import psutil

from bench.figures import Figure, show
from tests.support.mesh import MeshLan, MeshNode, mesh

_SERVER = """
import socket, sys, threading
def serve(one):
    with one:
        one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        kind = one.recv(1)
        if kind == b"c":
            one.sendall(kind)
        elif kind == b"p":
            while data := one.recv(1):
                one.sendall(data)
        elif kind == b"s":
            block = bytes(1 << 20)
            with __import__("contextlib").suppress(OSError):
                while True:
                    one.sendall(block)
server = socket.create_server(("0.0.0.0", int(sys.argv[1])), backlog=4096)
print("ready", flush=True)
while True:
    threading.Thread(target=serve, args=server.accept()[:1], daemon=True).start()
"""

_CLIENT = """
import socket, statistics, sys, time
address, port, kind, seconds = sys.argv[1:]
port, kind, seconds = int(port), kind.encode(), float(seconds)
def connect():
    one = socket.create_connection((address, port), 10)
    one.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    one.sendall(kind)
    return one
begun, count, times = time.perf_counter(), 0, []
if kind == b"c":
    while time.perf_counter() - begun < seconds:
        with connect() as one:
            one.recv(1)
        count += 1
else:
    one, buffer = connect(), bytearray(1 << 20)
    while time.perf_counter() - begun < seconds:
        if kind == b"s":
            count += one.recv_into(buffer)
        else:
            asked = time.perf_counter()
            one.sendall(b"x")
            one.recv(1)
            times.append(time.perf_counter() - asked)
spent = time.perf_counter() - begun
print(1e6 * statistics.median(times) if times else count / spent)
"""

_HAPROXY = """
defaults
    mode tcp
    timeout connect 5s
    timeout client 60s
    timeout server 60s
listen web
    bind :{port}
    server other {address}:{target}
"""


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=3, show_default=True, help="Runs whose median is taken.")
@click.option("--seconds", default=2.0, show_default=True, help="How long each run lasts.")
@click.option(
    "--proxy",
    multiple=True,
    metavar="COMMAND",
    help="Another proxy: it is given its own port, then the server's address and port.",
)
def main(as_json: bool, runs: int, seconds: float, proxy: tuple[str, ...]) -> None:
    """Measure each way to one server, and how a node bears 500 published services."""
    show(measure(runs, seconds, proxy), as_json=as_json)


def measure(runs: int, seconds: float, proxies: tuple[str, ...]) -> Iterator[Figure]:
    """Every figure, as soon as it is known."""
    with tempfile.TemporaryDirectory() as home, mesh(Path(home), nodes=2) as net:
        asked, other = net.nodes
        server = net.process(other, 81)
        with _running(other, sys.executable, "-c", _SERVER, "82"):
            server.task.chosen_ports[80] = 82
            net.publish(8080, server)
            ways: dict[str, tuple[MeshNode, int, psutil.Process | None]] = {
                "plain TCP": (other, 82, None),
                "published port, task on the node that is asked": (other, 8080, None),
                "published port, task on another node": (asked, 8080, None),
            }
            with contextlib.ExitStack() as stack:
                config = Path(home) / "haproxy"
                config.write_text(_HAPROXY.format(port=9000, address=other.address, target=82))
                words = ("haproxy", "-db", "-f", str(config))
                proxy = stack.enter_context(_running(asked, *words, says=False))
                ways["HAProxy"] = (asked, 9000, proxy)
                for port, command in enumerate(proxies, 9001):
                    words = (*command.split(), str(port), other.address, "82")
                    proxy = stack.enter_context(_running(asked, *words, says=False))
                    ways[command] = (asked, port, proxy)
                time.sleep(1)
                for name, (node, port, proxy) in ways.items():
                    for figure in _way(net, node, port, proxy, times=[seconds] * runs):
                        yield replace(figure, name=f"{name}: {figure.name}")
            yield from _crowd(net, asked, runs, seconds)


def _way(
    net: MeshLan, node: MeshNode, port: int, proxy: psutil.Process | None, *, times: list[float]
) -> Iterator[Figure]:
    for kind, what, unit, scale in (
        ("s", "throughput", "MiB/s", 1 << 20),
        ("p", "one byte there and back, p50", "µs", 1),
        ("c", "new connections, one after another", "a second", 1),
    ):
        before = _worked(proxy)
        found = [_ask(net, node, port, kind, seconds) / scale for seconds in times]
        yield Figure(what, statistics.median(found), unit)
        if proxy and kind == "s":
            gibs = sum(rate * seconds for rate, seconds in zip(found, times, strict=True)) / 1024
            yield Figure("its processor time for 1 GiB", (_worked(proxy) - before) / gibs, "s")


def _crowd(net: MeshLan, node: MeshNode, runs: int, seconds: float) -> Iterator[Figure]:
    """The same with 500 services there: what a change and a connection cost then."""
    task = next(iter(net.servers.values()))
    yield Figure("1 service: a change of one", _change(net, node, runs), "ms")
    net.publish_many(500, task)
    yield Figure("500 services: a change of one", _change(net, node, runs), "ms")
    rates = [_ask(net, node, 8080, "c", seconds) for _ in range(runs)]
    yield Figure("500 services: new connections", statistics.median(rates), "a second")


def _change(net: MeshLan, node: MeshNode, runs: int) -> float:
    """From what managers tell to the rules in the kernel."""
    task = next(iter(net.servers.values()))
    times = []
    for turn in range(2 * runs):
        net.publish(8080, *([task] if turn % 2 else []), to=())
        times.append(1000 * net.send_state(node))
    return statistics.median(times)


def _ask(net: MeshLan, node: MeshNode, port: int, kind: str, seconds: float) -> float:
    words = (sys.executable, "-c", _CLIENT, node.address, str(port), kind, str(seconds))
    done = subprocess.run(net.client.enter(*words), capture_output=True, text=True, check=True)
    return float(done.stdout)


def _worked(proxy: psutil.Process | None) -> float:
    """Seconds; a published port has no process, and what the kernel does is nobody's."""
    times = proxy.cpu_times() if proxy else None
    return float(times.user + times.system) if times else 0


@contextlib.contextmanager
def _running(node: MeshNode, *words: str, says: bool = True) -> Iterator[psutil.Process]:
    pipe = subprocess.PIPE if says else None
    process = subprocess.Popen(node.enter(*words), stdout=pipe, env=os.environ)
    try:
        if process.stdout:
            process.stdout.readline()
        yield psutil.Process(process.pid)
    finally:
        process.kill()
        process.wait()


if __name__ == "__main__":
    main()
