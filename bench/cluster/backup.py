"""Backup and restore of a large cluster.

Usage: python -m bench.cluster.backup [--objects 100000] [--json]

A tenth of the objects are running tasks, and the rest are 400-byte configs. While `swarmctl backup`
runs, a second client polls the manager to measure how much the backup delays other calls.
"""

import asyncio
import random
import socket
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path

import click
import grpc

from bench.cluster.store import TASKS_PER_SERVICE, create, new_task
from bench.harness.daemon import Daemon, daemon
from bench.harness.figures import Figure, show
from swarmd import api
from swarmd.api import times
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.common.clock import SystemClock
from swarmd.common.ids import new_id
from swarmd.rpc.channel import OPTIONS, fetch_server_certificate
from swarmd.security import data_key
from swarmd.store import SqliteBackend, Store, WriteTx

_CONFIG_BYTES = 400
_rng = random.Random(1)
_HEARTBEAT_SECONDS = 3600.0  # long enough that no node is marked down during the run


def fill(node: Daemon, count: int, tasks: int) -> None:
    """Add `count` objects to a stopped node's store: `tasks` tasks, and configs for the rest."""
    asyncio.run(_populate(node, count, tasks))


async def _populate(node: Daemon, count: int, running: int) -> None:
    keys = data_key.ensure_data_keys(node.state_dir.node_key)
    backend = SqliteBackend(node.state_dir.store, keys.make_cipher(node.state_dir.node_key))
    async with Store(backend, SystemClock()) as store:
        await store.update(_slow_heartbeats)
        tasks = [_running_task(number) for number in range(running)]
        configs = [_config(number) for number in range(count - len(tasks))]
        service_ids = sorted({task.service_id for task in tasks})
        services = [_service(number, service_id) for number, service_id in enumerate(service_ids)]
        nodes = [_node(node_id) for node_id in sorted({task.node_id for task in tasks})]
        await store.batch([lambda tx, new=new: tx.nodes.create(new) for new in nodes])
        await store.batch([lambda tx, new=new: tx.services.create(new) for new in services])
        await store.batch([create(task) for task in tasks])
        await store.batch([lambda tx, new=new: tx.configs.create(new) for new in configs])


def _slow_heartbeats(tx: WriteTx) -> None:
    (stored,) = tx.clusters.find()
    cluster = tx.clusters.copy(stored.id)
    cluster.spec.dispatcher.heartbeat_period.CopyFrom(times.duration(_HEARTBEAT_SECONDS))
    tx.clusters.update(cluster)


def _running_task(number: int) -> api.Task:
    task = new_task(number)
    task.status.state = api.TaskState.RUNNING
    return task


def _config(number: int) -> api.Config:
    annotations = api.Annotations(name=f"config-{number}")
    data = _rng.randbytes(_CONFIG_BYTES // 2).hex().encode()
    spec = api.ConfigSpec(annotations=annotations, data=data)
    return api.Config(id=new_id(_rng), spec=spec)


def _service(number: int, service_id: str) -> api.Service:
    spec = api.ServiceSpec(
        annotations=api.Annotations(name=f"web-{number}", labels={"tier": "front"}),
        task=new_task(number).spec,
        replicated=api.ReplicatedService(replicas=TASKS_PER_SERVICE),
    )
    return api.Service(id=service_id, spec=spec, spec_version=api.Version(index=7))


def _node(node_id: str) -> api.Node:
    accepted = api.NodeSpec.Membership.ACCEPTED
    ready = api.NodeStatus(state=api.NodeStatus.State.READY)
    description = api.NodeDescription(hostname=node_id)
    spec = api.NodeSpec(membership=accepted)
    return api.Node(id=node_id, spec=spec, status=ready, description=description)


class _Client(threading.Thread):
    """A client that polls the manager and records the latency of each call."""

    def __init__(self, path: Path) -> None:
        super().__init__(daemon=True)
        self.latencies: list[float] = []
        self._path = path
        self._stopped = threading.Event()

    def run(self) -> None:
        with socket.socket(socket.AF_UNIX) as raw_socket:
            raw_socket.connect(str(self._path))
            credentials = grpc.ssl_channel_credentials(fetch_server_certificate(raw_socket))
        with grpc.secure_channel(f"unix:{self._path}", credentials, OPTIONS) as channel:
            stub = ControlStub(channel)  # type: ignore[no-untyped-call]
            while not self._stopped.is_set():
                start = time.monotonic()
                stub.ListClusters(api.ListClustersRequest(), timeout=60)
                self.latencies.append(time.monotonic() - start)
                time.sleep(0.005)

    def stop(self) -> list[float]:
        self._stopped.set()
        self.join()
        return self.latencies


def _time_command(command: Sequence[str]) -> float:
    start = time.monotonic()
    subprocess.run([sys.executable, "-m", *command], check=True, stdout=subprocess.DEVNULL)
    return time.monotonic() - start


def _sample_latencies(path: Path, during: Callable[[], float]) -> tuple[float, list[float]]:
    client = _Client(path)
    client.start()
    time.sleep(1)
    del client.latencies[:]
    return during(), client.stop()


def measure(count: int) -> Iterator[Figure]:
    """Run the benchmark on a temporary node."""
    with daemon() as node, tempfile.TemporaryDirectory(prefix="swb") as directory:
        node.start()
        node.stop()
        fill(node, count, count // 10)
        yield Figure(f"start with {count} objects", node.start(), "s")
        file, secret = Path(directory) / "backup", Path(directory) / "secret"
        secret.write_text("correct horse battery staple\n")
        passphrase = ["--passphrase-file", str(secret)]
        backup = ["swarmd.ctl", "--socket", str(node.socket), "backup", *passphrase, str(file)]
        _, idle = _sample_latencies(node.socket, lambda: time.sleep(3) or 0.0)
        seconds, latencies = _sample_latencies(node.socket, lambda: _time_command(backup))
        yield Figure("backup", seconds, "s")
        yield Figure("backup size", file.stat().st_size / (1 << 20), "MiB")
        yield Figure("call latency during backup, p50", statistics.median(latencies) * 1000, "ms")
        yield Figure("call latency during backup, worst", max(latencies) * 1000, "ms")
        yield Figure("call latency when idle, worst", max(idle) * 1000, "ms")
        node.stop()
        state = ["--state-dir", str(node.state_dir.root)]
        yield Figure("store check", _time_command(["swarmd", "store", "check", *state]), "s")
        state = ["--state-dir", str(Path(directory) / "state")]
        yield Figure(
            "restore", _time_command(["swarmd", "restore", *state, *passphrase, str(file)]), "s"
        )
        restored = Daemon(Path(directory))
        try:
            yield Figure("start after restore", restored.start(), "s")
        finally:
            restored.stop()
            restored.stop_tasks()


@click.command()
@click.option("--objects", default=100_000, show_default=True, help="Objects in the store.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(objects: int, as_json: bool) -> None:
    """Measure backup and restore on this machine."""
    show(measure(objects), as_json=as_json)


if __name__ == "__main__":
    main()
