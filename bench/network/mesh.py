"""Compare the routing mesh with plain TCP, HAProxy and other proxies: python -m bench.network.mesh.

The client and the hosts are network namespaces on one bridge. Every path ends at the same server.
Unless a result's name states otherwise, the proxy and the server are on different hosts.
"""

import contextlib
import os
import shutil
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

from bench.harness.figures import Figure, show
from tests.support.network.mesh import MeshLan, MeshNode, Server, mesh
from tests.support.network.networks import Host
from tests.support.network.two_hosts import Namespaces

SERVER = """
import socket, sys, threading
def serve(connection):
    with connection:
        connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        kind = connection.recv(1)
        if kind == b"c":
            connection.sendall(kind)
        elif kind == b"p":
            while data := connection.recv(1):
                connection.sendall(data)
        elif kind == b"s":
            block = bytes(1 << 20)
            with __import__("contextlib").suppress(OSError):
                while True:
                    connection.sendall(block)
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
    connection = socket.create_connection((address, port), 10)
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    connection.sendall(kind)
    return connection
start, count, times = time.perf_counter(), 0, []
if kind == b"c":
    while time.perf_counter() - start < seconds:
        with connect() as connection:
            connection.recv(1)
        count += 1
else:
    connection, buffer = connect(), bytearray(1 << 20)
    start = time.perf_counter()
    while time.perf_counter() - start < seconds:
        if kind == b"s":
            count += connection.recv_into(buffer)
        else:
            sent = time.perf_counter()
            connection.sendall(b"x")
            connection.recv(1)
            times.append(time.perf_counter() - sent)
elapsed = time.perf_counter() - start
print(1e6 * statistics.median(times) if times else count / elapsed)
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
@click.option("--runs", default=3, show_default=True, help="Runs to take the median of.")
@click.option("--seconds", default=2.0, show_default=True, help="Duration of each run.")
@click.option(
    "--proxy",
    multiple=True,
    metavar="COMMAND",
    help="Additional proxy, run as COMMAND LISTEN_PORT SERVER_ADDRESS SERVER_PORT.",
)
def main(as_json: bool, runs: int, seconds: float, proxy: tuple[str, ...]) -> None:
    """Benchmark each path to a server, and the routing mesh with 500 published services."""
    if shutil.which("haproxy") is None:
        raise click.ClickException("haproxy is not installed: run `apt install haproxy`")
    show(measure(runs, seconds, proxy), as_json=as_json)


def measure(runs: int, seconds: float, proxies: tuple[str, ...]) -> Iterator[Figure]:
    """Yield each result as it is measured."""
    with tempfile.TemporaryDirectory() as home, mesh(Path(home), nodes=2) as net:
        entry, other = net.nodes
        server = net.process(other, 81)
        with run_process(other, sys.executable, "-c", SERVER, "82"):
            server.task.chosen_ports[80] = 82
            net.publish(8080, server)
            paths: dict[str, tuple[MeshNode, int, psutil.Process | None]] = {
                "plain TCP": (other, 82, None),
                "published port, task on the same node": (other, 8080, None),
                "published port, task on another node": (entry, 8080, None),
            }
            with contextlib.ExitStack() as stack:
                config = Path(home) / "haproxy"
                config.write_text(_HAPROXY.format(port=9000, address=other.address, target=82))
                argv = ("haproxy", "-db", "-f", str(config))
                proxy = stack.enter_context(run_process(entry, *argv, wait_ready=False))
                paths["HAProxy"] = (entry, 9000, proxy)
                for port, command in enumerate(proxies, 9001):
                    argv = (*command.split(), str(port), other.address, "82")
                    proxy = stack.enter_context(run_process(entry, *argv, wait_ready=False))
                    paths[command] = (entry, port, proxy)
                time.sleep(1)
                for name, (node, port, proxy) in paths.items():
                    for figure in _measure_path(net, node, port, proxy, times=[seconds] * runs):
                        yield replace(figure, name=f"{name}: {figure.name}")
            yield from _measure_many_services(net, entry, runs, seconds)


def _measure_path(
    net: MeshLan, node: MeshNode, port: int, proxy: psutil.Process | None, *, times: list[float]
) -> Iterator[Figure]:
    for kind, name, unit, scale in (
        ("s", "throughput", "MiB/s", 1 << 20),
        ("p", "round-trip time, p50", "µs", 1),
        ("c", "sequential connections", "1/s", 1),
    ):
        before = _cpu_seconds(proxy)
        samples = [
            run_client(net.client, node.address, port, kind, seconds) / scale for seconds in times
        ]
        yield Figure(name, statistics.median(samples), unit)
        if proxy and kind == "s":
            gibs = sum(rate * seconds for rate, seconds in zip(samples, times, strict=True)) / 1024
            yield Figure("proxy CPU time per GiB", (_cpu_seconds(proxy) - before) / gibs, "s")


def _measure_many_services(
    net: MeshLan, node: MeshNode, runs: int, seconds: float
) -> Iterator[Figure]:
    """Measure the rule update time and the connection rate with 500 services."""
    task = next(iter(net.servers.values()))
    yield Figure("1 service: rule update", _time_update(net, node, runs), "ms")
    net.publish_many(500, task)
    yield Figure("500 services: rule update", _time_update(net, node, runs), "ms")
    # Use a new port: earlier connections in TIME_WAIT hold most of the client's ports for 8080.
    rates = [run_client(net.client, node.address, 10499, "c", seconds) for _ in range(runs)]
    yield Figure("500 services: new connections", statistics.median(rates), "1/s")


def _time_update(net: MeshLan, node: MeshNode, runs: int) -> float:
    """Return the median milliseconds from a discovery update to installed rules."""
    task = next(iter(net.servers.values()))
    times = []
    for iteration in range(2 * runs):
        net.publish(8080, *([task] if iteration % 2 else []), to=())
        times.append(1000 * net.send_state(node))
    return statistics.median(times)


def run_client(
    client: Host | MeshNode | Server | Namespaces,
    address: str,
    port: int,
    kind: str,
    seconds: float,
) -> float:
    argv = (sys.executable, "-Sc", _CLIENT, address, str(port), kind, str(seconds))
    result = subprocess.run(client.enter(*argv), capture_output=True, text=True, check=True)
    return float(result.stdout)


def compare_targets(
    name: str,
    client: Host | MeshNode | Server | Namespaces,
    targets: dict[str, tuple[str, int]],
    times: list[float],
) -> Iterator[Figure]:
    """Alternate between two named targets, and yield the second's results relative to the first."""
    baseline, other = targets
    for kind, metric, unit, scale in (
        ("s", "throughput", "MiB/s", 1 << 20),
        ("c", "connections", "1/s", 1),
    ):
        pairs = [
            [run_client(client, *target, kind, seconds) for target in targets.values()]
            for seconds in times
        ]
        rate = statistics.median(first for first, _ in pairs) / scale
        ratio = statistics.median(second / first for first, second in pairs)
        yield Figure(f"{name}: {baseline} {metric}", rate, unit)
        yield Figure(f"{name}: {other} {metric}", 100 * ratio, f"% of {baseline}")


def _cpu_seconds(proxy: psutil.Process | None) -> float:
    """Return the CPU time of a proxy, or 0 if the path has no proxy process."""
    times = proxy.cpu_times() if proxy else None
    return float(times.user + times.system) if times else 0


@contextlib.contextmanager
def run_process(node: MeshNode, *argv: str, wait_ready: bool = True) -> Iterator[psutil.Process]:
    pipe = subprocess.PIPE if wait_ready else None
    process = subprocess.Popen(node.enter(*argv), stdout=pipe, env=os.environ)
    try:
        if process.stdout:
            process.stdout.readline()
        yield psutil.Process(process.pid)
    finally:
        process.kill()
        process.wait()


if __name__ == "__main__":
    main()
