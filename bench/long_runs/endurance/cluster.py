"""Three nodes in network namespaces.

Services on an overlay network log continuously, crash in a loop and run on a schedule. Each round
also replaces tasks, creates and removes a service, and uses logs, signals, exec and stats. Every
process and state directory is sampled after each round.
"""

import contextlib
import time
from collections.abc import Iterator, Sequence

import click
import psutil

from bench.harness.figures import Figure
from bench.long_runs.endurance.samples import Samples, measure_directories, measure_processes
from tests.support.network.networks import NetNode, lan
from tests.support.nodes.cluster import wait

# The default limits would take days to reach, which would hide whether they are enforced.
_LOG_LIMITS = ("--log-retention=5m", "--log-driver=json-file", "--log-opt=max-size=64k")
_CREATE = ("service", "create", "--network=app", "--stop-grace-period=1s", *_LOG_LIMITS)
_LOG_FOREVER = "while :; do seq 200; sleep 1; done"


def measure(minutes: float, interval: float, samples: Samples) -> Iterator[Figure]:
    rounds = failures = 0
    with _cluster() as nodes:
        _deploy(nodes[0])
        processes = dict(_processes(nodes))
        directories = {f"node {number}": node.state_dir for number, node in enumerate(nodes, 1)}
        start = time.monotonic()
        while (elapsed := time.monotonic() - start) < 60 * minutes:
            failures += _run_round(nodes[0], rounds)
            rounds += 1
            time.sleep(max(0, start + elapsed + interval - time.monotonic()))
            samples.add(measure_processes(processes) | measure_directories(directories))
    yield Figure("rounds", rounds, "")
    yield Figure("failed commands", failures, "")
    yield from samples.summarize()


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
