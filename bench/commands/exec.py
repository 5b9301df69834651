"""Latency of swarmctl exec, and throughput and memory use of cp: python -m bench.commands.exec."""

import statistics
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import click

from bench.harness.figures import Figure, show
from tests.support.nodes.cluster import RealNode
from tests.support.nodes.exec_client import run_ctl

_MEBIBYTE = 1 << 20


def _seconds(node: RealNode, *args: str) -> float:
    started = time.perf_counter()
    result = run_ctl(node, *args)
    if result.returncode:
        raise subprocess.SubprocessError(result.stderr.decode())
    return time.perf_counter() - started


def _peak_mebibytes(pid: int) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return int(status.partition("VmHWM:")[2].split()[0]) / 1024


def measure(runs: int, mebibytes: int) -> Iterator[Figure]:
    """Yield the figures of one node with one host process."""
    with RealNode() as node:
        node.run()
        service_id = node.create_service("sleep", "100000")
        node.wait_running(service_id, 1)
        pairs = [
            (_seconds(node, "service", "ls"), _seconds(node, "exec", service_id, "true"))
            for _ in range(runs)
        ]
        listing, running = (statistics.median(times) for times in zip(*pairs, strict=True))
        yield Figure("service ls", listing * 1000, "ms")
        yield Figure("exec true", running * 1000, "ms")

        pids = {name: node.worker_pid(name) for name in ("manager", "agent")}
        before = {name: _peak_mebibytes(pid) for name, pid in pids.items()}
        local, remote = node.root / "local", f"{service_id}:{node.root}/remote"
        with local.open("wb") as file:
            file.truncate(mebibytes * _MEBIBYTE)
        for name, paths in (("to", (str(local), remote)), ("from", (remote, str(local)))):
            yield Figure(f"cp {name} a task", mebibytes / _seconds(node, "cp", *paths), "MiB/s")
        for name, pid in pids.items():
            growth = _peak_mebibytes(pid) - before[name]
            yield Figure(f"growth of the {name}'s peak memory", growth, "MiB")


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--runs", default=15, show_default=True, help="Runs to take the median of.")
@click.option("--mebibytes", default=1024, show_default=True, help="Size of the copied file.")
def main(as_json: bool, runs: int, mebibytes: int) -> None:
    """Benchmark exec and cp on a single node."""
    show(measure(runs, mebibytes), as_json=as_json)


if __name__ == "__main__":
    main()
