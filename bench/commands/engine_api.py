"""Compare the Engine API latency of swarmd and Docker Engine: python -m bench.commands.engine_api.

A single client creates services with no replicas and then reads them over one connection.
"""

import json
import statistics
import time
from collections.abc import Callable, Iterator
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

import click
import psutil

from bench.harness.daemon import daemon, wait
from bench.harness.figures import Figure, show
from swarmd.rpc.unix_http import UnixConnection
from tests.interop.docker_hosts import docker_host
from tests.support.network.networks import lan

_RUNS = 200
_SUCCESS_CLASS = 2
_SPEC = {
    "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}},
    "Mode": {"Replicated": {"Replicas": 0}},
}


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--services", default=1000, show_default=True, help="Number of services to create.")
def main(as_json: bool, services: int) -> None:
    """Benchmark the Engine API of swarmd and then of Docker Engine."""
    show(measure(services), as_json=as_json)


def measure(services: int) -> Iterator[Figure]:
    """Yield each result as it is measured."""
    with daemon(SWARMD_ENGINE_ADDR="supervisor://") as node:
        node.start()
        socket_path = node.home / "swarmd-docker.sock"
        yield Figure("swarmd: first response (cold start)", _time_first_request(socket_path), "s")
        yield from _measure_requests("swarmd", socket_path, services)
        memory = psutil.Process(node.child("web")["pid"]).memory_full_info().pss
        yield Figure("swarmd: memory of the web process (PSS)", memory / (1 << 20), "MiB")
    with lan() as net, docker_host(net) as host:
        host.docker("swarm", "init", f"--advertise-addr={host.host.address}")
        yield from _measure_requests(
            "Docker Engine", Path(host.address.removeprefix("unix://")), services
        )


def _time_first_request(socket_path: Path) -> float:
    start = time.monotonic()
    _Client(socket_path).request("GET", "/services")
    return time.monotonic() - start


def _measure_requests(label: str, socket_path: Path, services: int) -> Iterator[Figure]:
    client = _Client(socket_path)
    wait(lambda: client.request("GET", "/nodes"))
    creates = [_time_call(lambda n=n: client.create(f"s{n}")) for n in range(services)]
    yield Figure(f"{label}: service create, p50", 1000 * statistics.median(creates), "ms")
    lists = [_time_call(lambda: client.request("GET", "/services?status=true")) for _ in range(10)]
    name = f"{label}: list of {services} services with their status, p50"
    yield Figure(name, 1000 * statistics.median(lists), "ms")
    reads = [_time_call(lambda: client.request("GET", "/services/s0")) for _ in range(_RUNS)]
    yield Figure(f"{label}: service inspect by name, p50", 1000 * statistics.median(reads), "ms")


def _time_call(call: Callable[[], object]) -> float:
    start = time.monotonic()
    call()
    return time.monotonic() - start


class _Client:
    """An Engine API client with one persistent connection."""

    def __init__(self, socket_path: Path) -> None:
        self._connection: HTTPConnection = UnixConnection(str(socket_path))

    def request(self, method: str, path: str, body: Any = None) -> Any:
        headers = {"Content-Type": "application/json"} if body else {}
        self._connection.request(
            method, f"/v1.41{path}", json.dumps(body) if body else None, headers
        )
        response = self._connection.getresponse()
        result = json.loads(response.read() or b"null")
        return result if response.status // 100 == _SUCCESS_CLASS else None

    def create(self, name: str) -> None:
        assert self.request("POST", "/services/create", {"Name": name, **_SPEC}), "create failed"


if __name__ == "__main__":
    main()
