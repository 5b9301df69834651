"""Soak test with real nodes: python -m bench.long_runs.endurance --minutes 60. Requires root.

Three nodes run in network namespaces, and none of their processes is restarted. Services on an
overlay network log continuously, crash in a loop and run on a schedule. Each round also replaces
tasks, creates and removes a service, and uses logs, signals, exec and stats. The memory and
descriptors of every process, and the size of every state directory, are sampled after each round.
"""

import contextlib
import json
import os
import statistics
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import TextIO

import click
import psutil

from bench.harness.figures import Figure, show
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait

_MEBIBYTE = 1 << 20
_PERIODS = 6
# The default limits would take days to reach, which would hide whether they are enforced.
_LOG_LIMITS = ("--log-retention=5m", "--log-driver=json-file", "--log-opt=max-size=64k")
_CREATE = ("service", "create", "--network=app", "--stop-grace-period=1s", *_LOG_LIMITS)
_LOG_FOREVER = "while :; do seq 200; sleep 1; done"

Sample = dict[tuple[str, str], float]
"""Values by name and unit."""


@click.command()
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
@click.option("--minutes", default=60.0, show_default=True, help="Duration of the test.")
@click.option("--interval", default=15.0, show_default=True, help="Seconds between rounds.")
@click.option("--samples", type=click.File("w"), help="Write every sample as a line of JSON.")
def main(as_json: bool, minutes: float, interval: float, samples: TextIO | None) -> None:
    """Report the resource usage of real nodes in the second and the last sixth of the run."""
    show(_measure(minutes, interval, samples), as_json=as_json)


def _measure(minutes: float, interval: float, output: TextIO | None) -> Iterator[Figure]:
    samples: list[Sample] = []
    failures = 0
    with _cluster() as nodes:
        _deploy(nodes[0])
        processes = dict(_processes(nodes))
        start = time.monotonic()
        while (elapsed := time.monotonic() - start) < 60 * minutes:
            failures += _run_round(nodes[0], len(samples))
            time.sleep(max(0, start + elapsed + interval - time.monotonic()))
            samples.append(_sample(nodes, processes))
            if output:
                values = {name: value for (name, _), value in samples[-1].items()}
                print(json.dumps({"seconds": elapsed, **values}), file=output, flush=True)
    yield Figure("rounds", len(samples), "")
    yield Figure("failed commands", failures, "")
    length = max(1, len(samples) // _PERIODS)
    for key in samples[0]:
        for label, period in (("early", samples[length : 2 * length]), ("late", samples[-length:])):
            median = statistics.median(sample[key] for sample in period)
            yield Figure(f"{key[0]}, {label}", median, key[1])


@contextlib.contextmanager
def _cluster() -> Iterator[Sequence[NetNode]]:
    with lan() as net, contextlib.ExitStack() as stack:
        nodes = [stack.enter_context(NetNode(net.host())) for _ in range(3)]
        for node in nodes:
            node.environment["SWARMD_NETWORKS"] = "auto"
            if node is not nodes[0]:
                node.environment["SWARMD_JOIN_ADDR"] = nodes[0].address
                node.environment["SWARMD_JOIN_TOKEN"] = nodes[0].worker_token
            node.start()
        yield nodes


def _deploy(manager: NetNode) -> None:
    web = ("--replicas=3", "--auto-port", "-p9000:80", "--update-monitor=1s")
    serve = "exec busybox httpd -f -p $PORT -h /usr/share/doc"
    services = {
        "web": (*web, "--update-order=start-first", "--update-parallelism=0", serve),
        "logger": ("--mode=global", _LOG_FOREVER),
        "crasher": ("--restart-delay=5s", "--no-breaker", "echo failed; exit 1"),
        "job": ("--schedule=@every 10s", "date"),
    }
    commands = [("network", "create", "app")]
    for name, (*flags, script) in services.items():
        commands.append((*_CREATE, "-d", f"--name={name}", *flags, "host", "sh", "-c", script))
    if _run(manager, commands):
        raise click.ClickException("failed to deploy the services")


def _run_round(manager: NetNode, number: int) -> int:
    """Apply one round of changes, and return the number of commands that failed."""
    name = f"temporary-{number}"
    commands = [
        ("service", "update", f"--env-add=ROUND={number}", "web"),
        (*_CREATE, f"--name={name}", "--replicas=3", "host", "sh", "-c", _LOG_FOREVER),
        ("service", "logs", "--tail=100", "logger"),
        ("service", "logs", "--tail=100", "crasher"),
        ("service", "signal", "CONT", "logger"),
        ("exec", "web.1", "true"),
        ("stats",),
        ("service", "rm", name),
    ]
    return _run(manager, commands)


def _run(manager: NetNode, commands: Sequence[Sequence[str]]) -> int:
    failures = 0
    for command in commands:
        run = manager.ctl_process if command[0] == "exec" else manager.ctl  # exec needs real files
        if (result := run(*command)).returncode:
            click.echo(f"{time.strftime('%T')} {' '.join(command)}: {result.stderr}", err=True)
            failures += 1
    return failures


def _processes(nodes: Sequence[NetNode]) -> Iterator[tuple[str, psutil.Process]]:
    for number, node in enumerate(nodes, 1):
        wait(lambda node=node: node.worker_pid("names"), "the DNS server")
        parent = psutil.Process(node.pid)
        yield f"node {number} supervisord", psutil.Process(parent.ppid())
        yield f"node {number} parent", parent
        for name in ("manager", "agent", "names"):
            if pid := node.worker_pid(name):
                yield f"node {number} {name}", psutil.Process(pid)


def _sample(nodes: Sequence[NetNode], processes: dict[str, psutil.Process]) -> Sample:
    """Measure each process and state directory. Raises psutil.Error if a process has exited."""
    sample: Sample = {}
    for name, process in processes.items():
        sample[f"{name} RSS", "MiB"] = process.memory_info().rss / _MEBIBYTE
        sample[f"{name} descriptors", ""] = process.num_fds()
    for number, node in enumerate(nodes, 1):
        sample[f"node {number} disk", "MiB"] = _directory_bytes(node.state_dir) / _MEBIBYTE
    return sample


def _directory_bytes(directory: Path) -> int:
    total = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            with contextlib.suppress(FileNotFoundError):
                total += Path(parent, name).lstat().st_size
    return total


if __name__ == "__main__":
    main()
