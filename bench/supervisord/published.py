"""Compare two checkouts with 20 and 200 published programs.

Usage: python -m bench.supervisord.published DIRECTORY

Both nodes run side by side, each in its own network namespace, which requires root.
"""

import compileall
import contextlib
import json
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click
import psutil

from bench.supervisord.idle import SETTLE_SECONDS
from bench.supervisord.managers import cpu_seconds
from tests.support.network.networks import Host, lan
from tests.support.paths import ROOT

_SIZES: Final = (20, 200)
_CALLS: Final = 40
_FIRST_PORT: Final = 8000


class Node:
    """A node that runs from a checkout."""

    def __init__(self, source: Path, host: Host, home: Path) -> None:
        self._prefix = host.enter("env", "-C", str(source), f"PYTHONPATH={source}", sys.executable)
        self.home = home

    def swarmd(self, verb: str, *args: str) -> None:
        command = [*self._prefix, "-m", "swarmd", verb, f"--state-dir={self.home}/state", *args]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL)

    def deploy(self, count: int) -> None:
        services = {
            f"web{port}": {
                "image": "host",
                "network_mode": "host",
                "command": f"busybox httpd -f -p {port}",
                "ports": [f"{port + count}:{port}"],
            }
            for port in range(_FIRST_PORT, _FIRST_PORT + count)
        }
        (file := self.home / "compose.yml").write_text(json.dumps({"services": services}))
        self.swarmd("deploy", "--name=shop", str(file))

    def pids(self) -> list[int]:
        """Return swarmd's processes, without the programs."""
        supervisord = psutil.Process(int((self.home / "state/supervisord.pid").read_text()))
        family = (supervisord, *supervisord.children(recursive=True))
        return [process.pid for process in family if process.name() != "busybox"]

    def time_status(self) -> float:
        start = time.monotonic()
        self.swarmd("status", "--check")
        return time.monotonic() - start


@contextlib.contextmanager
def _running(source: Path, host: Host, count: int) -> Iterator[Node]:
    for package in ("swarmd", "workers"):  # as an installation does
        compileall.compile_dir(source / package, quiet=1)
    with tempfile.TemporaryDirectory(prefix="swb") as home:
        node = Node(source, host, Path(home))
        try:
            node.swarmd("start", f"--listen-control-api={home}/s.sock")
            node.deploy(count)
            yield node
        finally:
            node.swarmd("stop", "--tasks")


@click.command()
@click.argument("other", type=click.Path(exists=True, resolve_path=True, path_type=Path))
@click.option("--seconds", default=120, type=click.IntRange(1), help="Length of the idle period.")
def main(other: Path, seconds: int) -> None:
    """Print the idle CPU use and the time of `swarmd status` for this checkout and OTHER."""
    for count in _SIZES:
        with lan() as net, contextlib.ExitStack() as stack:
            nodes = [
                stack.enter_context(_running(path, net.host(), count)) for path in (ROOT, other)
            ]
            time.sleep(SETTLE_SECONDS)
            before = [(pids := node.pids(), cpu_seconds(pids)) for node in nodes]
            time.sleep(seconds)
            own, peer = ((cpu_seconds(pids) - used) / seconds for pids, used in before)
            click.echo(f"{count} programs, idle CPU: {own:.3%}, other {peer:.3%}: {own / peer:.2f}")
            samples = [[node.time_status() for node in nodes] for _ in range(_CALLS)]
            own, peer = (1000 * statistics.median(side) for side in zip(*samples, strict=True))
            click.echo(f"{count} programs, status: {own:.0f} ms, other {peer:.0f} ms")


if __name__ == "__main__":
    main()
