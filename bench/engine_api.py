"""Docker's Engine API, of a node and of a Docker Engine in one run: python -m bench.engine_api.

Both get as many services as asked for, of no replicas; then one client on one connection asks.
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

from bench.daemon import daemon, wait
from bench.figures import Figure, show
from swarmd.rpc.unix_http import UnixConnection
from tests.interop.docker_hosts import docker_host
from tests.support.networks import lan

_RUNS = 200
_FINE = 2
_SPEC = {
    "TaskTemplate": {"ContainerSpec": {"Image": "app:1"}},
    "Mode": {"Replicated": {"Replicas": 0}},
}


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--services", default=1000, show_default=True, help="Services that are there.")
def main(as_json: bool, services: int) -> None:
    """Measure it, ours first."""
    show(measure(services), as_json=as_json)


def measure(services: int) -> Iterator[Figure]:
    """Every figure, as soon as it is known."""
    with daemon(SWARMD_ENGINE_ADDR="supervisor://") as node:
        node.start()
        place = node.home / "swarmd-docker.sock"
        yield Figure("ours: first answer, from a node that nobody asked before", _first(place), "s")
        yield from _ask("ours", place, services)
        memory = psutil.Process(node.child("web")["pid"]).memory_full_info().pss
        yield Figure("ours: memory of the web worker (PSS)", memory / (1 << 20), "MiB")
    with lan() as net, docker_host(net) as host:
        host.docker("swarm", "init", f"--advertise-addr={host.host.address}")
        yield from _ask("Docker Engine's", Path(host.address.removeprefix("unix://")), services)


def _first(place: Path) -> float:
    begun = time.monotonic()
    _Client(place).ask("GET", "/services")
    return time.monotonic() - begun


def _ask(whose: str, place: Path, services: int) -> Iterator[Figure]:
    client = _Client(place)
    wait(lambda: client.ask("GET", "/nodes"))
    creates = [_timed(lambda n=n: client.create(f"s{n}")) for n in range(services)]
    yield Figure(f"{whose}: service create, p50", 1000 * statistics.median(creates), "ms")
    lists = [_timed(lambda: client.ask("GET", "/services?status=true")) for _ in range(10)]
    name = f"{whose}: list of {services} services with their status, p50"
    yield Figure(name, 1000 * statistics.median(lists), "ms")
    reads = [_timed(lambda: client.ask("GET", "/services/s0")) for _ in range(_RUNS)]
    yield Figure(f"{whose}: one service by its name, p50", 1000 * statistics.median(reads), "ms")


def _timed(call: Callable[[], object]) -> float:
    begun = time.monotonic()
    call()
    return time.monotonic() - begun


class _Client:
    """One connection, which stays open."""

    def __init__(self, place: Path) -> None:
        self._connection: HTTPConnection = UnixConnection(str(place))

    def ask(self, method: str, path: str, body: Any = None) -> Any:
        headers = {"Content-Type": "application/json"} if body else {}
        self._connection.request(
            method, f"/v1.41{path}", json.dumps(body) if body else None, headers
        )
        answer = self._connection.getresponse()
        found = json.loads(answer.read() or b"null")
        return found if answer.status // 100 == _FINE else None

    def create(self, name: str) -> None:
        assert self.ask("POST", "/services/create", {"Name": name, **_SPEC}), "refused"


if __name__ == "__main__":
    main()
