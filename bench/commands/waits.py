"""Time a rolling deployment and a restart beside PM2: python -m bench.commands.waits.

Both managers run the same Node.js server, and each command is timed until it returns. A client
sends requests during the deployments that have a port. Requires root, Node.js and npm.
"""

import contextlib
import http.client
import os
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import yaml
from rich.console import Console
from rich.table import Table

from bench.harness.daemon import daemon
from bench.harness.pm2 import add_to_path
from bench.supervisord.managers import prepare_host

_PORT: Final = 8000
_REQUEST_PAUSE_SECONDS: Final = 0.02
_SERVER: Final = """\
// Release {release}
require("http").createServer((_, response) => response.end("ok")).listen(process.env.PORT);
"""
_DEPLOY: Final = "Deploy, published port"
_DEPLOY_UNPUBLISHED: Final = "Deploy, no published port"
_RESTART: Final = "Restart one replica, health check"
_RESTART_UNCHECKED: Final = "Restart one replica, no check"
_RESTART_ALL: Final = "Restart all replicas, published port"

Command = Sequence[str]
Results = Iterator[tuple[str, float]]


@click.command()
@click.option("--rounds", default=2, type=click.IntRange(1), help="Rounds to take the median of.")
@click.option("--replicas", default=8, type=click.IntRange(2), help="Replicas to deploy.")
def main(rounds: int, replicas: int) -> None:
    """Print the seconds of each command. swarmd's deployments include 10 s of watching."""
    add_to_path()
    if not prepare_host():
        sys.exit(1)
    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    requests = {"swarmd": Counter[str](), "pm2": Counter[str]()}
    for name, measure in (("swarmd", _measure_swarmd), ("pm2", _measure_pm2)):
        with tempfile.TemporaryDirectory() as directory:
            for row, seconds in measure(Path(directory), rounds, replicas, requests[name]):
                samples[row][name].append(seconds)
    table = Table(f"load {os.getloadavg()[0]:.1f}", *requests, box=None, pad_edge=False)
    for row, columns in samples.items():
        table.add_row(f"{row}, s", *(f"{statistics.median(columns[key]):.2f}" for key in requests))
    failures = (f"{counts['failed']} of {counts.total()}" for counts in requests.values())
    table.add_row("Failed requests", *failures)
    Console().print(table)


def _measure_swarmd(directory: Path, rounds: int, replicas: int, requests: Counter[str]) -> Results:
    checked = {"auto_port": True, "health_http": "/"}
    stacks = {
        "published": _service(replicas, checked) | {"ports": [f"{_PORT}:80"]},
        "unpublished": _service(replicas, checked),
        "checked": _service(1, checked) | {"ports": [f"{_PORT + 1}:80"]},
        "unchecked": _service(1, {}) | {"environment": {"PORT": _PORT + 2}},
    }
    with daemon(SWARMD_NETWORKS="auto") as node:
        node.start()

        def swarmd(verb: str, *args: str) -> Command:
            return "swarmd", verb, f"--state-dir={node.state_dir.root}", *args

        def deploy(stack: str) -> Command:
            return swarmd("deploy", f"--name={stack}", str(directory / f"{stack}.yml"))

        _write_release(directory)
        for stack, service in stacks.items():
            (directory / f"{stack}.yml").write_text(yaml.safe_dump({"services": {"web": service}}))
        with ThreadPoolExecutor() as pool:
            list(pool.map(_time, map(deploy, stacks)))
        for _ in range(rounds):
            _write_release(directory)
            with _sending_requests(requests):
                yield _DEPLOY, _time(deploy("published"))
                yield _RESTART_ALL, _time(swarmd("restart", "published"))
            yield _DEPLOY_UNPUBLISHED, _time(deploy("unpublished"))
            yield _RESTART, _time(swarmd("restart", "checked"))
            yield _RESTART_UNCHECKED, _time(swarmd("restart", "unchecked"))


def _service(replicas: int, options: dict[str, Any]) -> dict[str, Any]:
    return {
        "image": "host",
        "command": "node server.js",
        "x-swarmd": {"artifact": "./app", **options},
        "deploy": {"replicas": replicas},
    }


def _measure_pm2(directory: Path, rounds: int, replicas: int, requests: Counter[str]) -> Results:
    """Yield the same rows. PM2 has no health checks, and its cluster always has a port."""

    def pm2(*args: str, port: int = _PORT) -> Command:
        return "env", f"PM2_HOME={directory}", f"PORT={port}", "pm2", *args

    script = str(_write_release(directory))
    with contextlib.ExitStack() as stack:
        stack.callback(partial(_time, pm2("kill")))
        _time(pm2("start", script, "--name=web", f"--instances={replicas}"))
        _time(pm2("start", script, "--name=single", "--force", port=_PORT + 2))
        for _ in range(rounds):
            with _sending_requests(requests):
                for row in (_DEPLOY, _RESTART_ALL, _DEPLOY_UNPUBLISHED):
                    yield row, _time(pm2("reload", "web"))
            for row in (_RESTART, _RESTART_UNCHECKED):
                yield row, _time(pm2("restart", "single"))


def _write_release(directory: Path) -> Path:
    script = directory / "app/server.js"
    script.parent.mkdir(exist_ok=True)
    script.write_text(_SERVER.format(release=time.time_ns()))
    return script


@contextlib.contextmanager
def _sending_requests(requests: Counter[str]) -> Iterator[None]:
    done = threading.Event()

    def send() -> None:
        while not done.wait(_REQUEST_PAUSE_SECONDS):
            requests["answered" if _is_answered() else "failed"] += 1

    client = threading.Thread(target=send)
    client.start()
    try:
        yield
    finally:
        done.set()
        client.join()


def _is_answered() -> bool:
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", _PORT, timeout=5)) as client:
        try:
            client.request("GET", "/")
            return client.getresponse().read() == b"ok"
        except (OSError, http.client.HTTPException):
            return False


def _time(command: Command) -> float:
    begin = time.monotonic()
    result = subprocess.run(command, capture_output=True, text=True, check=False)
    if result.returncode:
        raise click.ClickException(f"{' '.join(command)} failed: {result.stdout}{result.stderr}")
    return time.monotonic() - begin


if __name__ == "__main__":
    main()
