"""python -m bench.supervisord: host processes under swarmd and under plain supervisord.

Both run the same commands with default settings, in alternating rounds, and are driven through
their APIs. Each program writes its PID to a named pipe, so times do not depend on status polling.
The exception is the "reported as running" case, which includes supervisord's default startsecs=1.
"""

import asyncio
import contextlib
import os
import resource
import select
import shlex
import signal
import statistics
import subprocess
import sys
import tempfile
import time
import xmlrpc.client
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, Final

import click
import psutil
from rich.console import Console
from rich.table import Table
from supervisor.xmlrpc import SupervisorTransport

from bench.daemon import TIMEOUT, Daemon, daemon, wait
from swarmd import api
from swarmd.api.lifecycle import restarts
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.rpc.channel import dial_control

_PROGRAMS: Final = 200
_IDLE_PROGRAMS: Final = 20
_IDLE_COMMAND: Final = ("sleep", "100000")
_SETTLE_SECONDS: Final = 70  # The fork server exits after a minute.
_OUTPUT_MB: Final = 200
_LINE: Final = "x" * 99
_CONFIG: Final = """\
[supervisord]
nodaemon=true
logfile=%(here)s/supervisord.log
pidfile=%(here)s/supervisord.pid
childlogdir=%(here)s
[unix_http_server]
file=%(here)s/supervisord.sock
[rpcinterface:supervisor]
supervisor.rpcinterface_factory=supervisor.rpcinterface:make_main_rpcinterface
"""
_PROGRAM_CONFIG: Final = """\
[program:{name}]
command={command}
numprocs={replicas}
process_name=%(process_num)d
autostart=false
"""


@dataclass(frozen=True, slots=True)
class Program:
    """A command and the number of copies to run."""

    name: str
    argv: Sequence[str]
    replicas: int = 1
    directory: str = ""
    """What the program writes to, if it is sandboxed."""


@dataclass(frozen=True, slots=True)
class Client:
    """The operations that the benchmark needs from a process manager."""

    start: Callable[[Program], object]
    count_running: Callable[[Program], int]
    pids: Callable[[], Sequence[int]]
    """Returns the manager's own processes, without the programs."""


ProcessManager = Callable[[Sequence[Program]], contextlib.AbstractContextManager[Client]]


@click.command()
@click.option("--rounds", default=5, type=click.IntRange(1), help="Rounds to take the median of.")
@click.option("--scale", default=1, type=click.IntRange(1), help="Size multiplier, such as 10.")
@click.option(
    "--idle", type=click.IntRange(1), metavar="SECONDS", help="Measure only the idle cost."
)
@click.option("--sandbox", is_flag=True, help="Run swarmd's programs in sandboxes.")
def main(rounds: int, scale: int, idle: int | None, sandbox: bool) -> None:
    """Compare crash recovery, start-up time, output and idle cost with plain supervisord."""
    if idle:
        _compare_idle(idle)
        return
    # Raising supervisord's minfds instead would slow down each of its forks.
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    samples: dict[tuple[str, float], tuple[list[float], ...]] = defaultdict(lambda: ([], []))
    for _ in range(rounds):
        for column, manager in enumerate((partial(_swarmd, sandbox=sandbox), _supervisord)):
            for case, target, seconds in _measure(manager, scale):
                samples[case, target][column].append(seconds)
    load = f"load {os.getloadavg()[0]:.1f}"
    table = Table(load, "swarmd", "supervisord", "ratio", "target", box=None, pad_edge=False)
    for (case, target), columns in samples.items():
        swarmd, plain = map(statistics.median, columns)
        table.add_row(
            case, f"{swarmd:.3f} s", f"{plain:.3f} s", f"{swarmd / plain:.2f}", f"{target}"
        )
    Console().print(table)


def _compare_idle(seconds: int) -> None:
    """Run both managers side by side, and print the usage of all their threads."""
    programs = [Program(f"idle{number}", _IDLE_COMMAND) for number in range(_IDLE_PROGRAMS)]
    with _swarmd(programs) as swarmd, _supervisord(programs) as plain:
        for client in (swarmd, plain):
            for program in programs:
                client.start(program)
        time.sleep(_SETTLE_SECONDS)
        assert all(
            client.count_running(program) for client in (swarmd, plain) for program in programs
        )
        groups = [swarmd.pids(), plain.pids()]
        before = {pid: _thread_usage(pid) for pids in groups for pid in pids}
        time.sleep(seconds)
        rates = {
            pid: _usage_rates(usage, _thread_usage(pid), seconds) for pid, usage in before.items()
        }
        table = Table(
            f"load {os.getloadavg()[0]:.1f}", "wake-ups/s", "CPU", box=None, pad_edge=False
        )
        totals = [
            [sum(column) for column in zip(*(rates[pid] for pid in pids), strict=True)]
            for pids in groups
        ]
        rows = [
            (f"  {' '.join(psutil.Process(pid).cmdline()[1:4])[:40]}", rates[pid])
            for pid in groups[0]
        ]
        for name, (wakeups, cpu) in (("swarmd", totals[0]), *rows, ("supervisord", totals[1])):
            table.add_row(name, f"{wakeups:.1f}", f"{cpu:.3%}")
    Console().print(table)
    ratio = totals[0][1] / totals[1][1]
    click.echo(f"CPU ratio {ratio:.1f}. Targets: 8 wake-ups a second, and a CPU ratio of 5.")


def _thread_usage(pid: int) -> dict[str, tuple[int, float]]:
    """Return the number of wake-ups and the CPU seconds of each thread."""
    usage = {}
    for thread in Path(f"/proc/{pid}/task").iterdir():
        wakeups = (
            (thread / "status").read_text().partition("\nvoluntary_ctxt_switches:")[2].split()[0]
        )
        nanoseconds = (thread / "schedstat").read_text().split()[0]
        usage[thread.name] = int(wakeups), int(nanoseconds) / 1e9
    return usage


def _usage_rates(
    before: Mapping[str, tuple[int, float]], after: Mapping[str, tuple[int, float]], seconds: float
) -> list[float]:
    return [
        sum(usage[column] - before.get(thread, (0, 0))[column] for thread, usage in after.items())
        / seconds
        for column in range(2)
    ]


def _measure(manager: ProcessManager, scale: int) -> Iterator[tuple[str, float, float]]:
    """Yield the name, target ratio and duration of each case."""
    with tempfile.TemporaryDirectory() as directory:
        pipe = Path(directory, "pids")
        os.mkfifo(pipe)
        report = f"cd {shlex.quote(directory)} && echo $$ >{pipe.name} && exec sleep 100000"
        write = f"yes {_LINE} | head -c {_OUTPUT_MB * scale}MB"
        single = Program("single", ["sh", "-c", report], 1, directory)
        writer = Program("writer", ["sh", "-c", f"{write} && {report}"], 1, directory)
        many = Program("many", single.argv, _PROGRAMS * scale, directory)
        with pipe.open("r+b", buffering=0) as pids, manager([single, writer, many]) as client:
            start = client.start

            def timed(action: Callable[[], object], count: int = 1) -> float:
                begin = time.monotonic()
                action()
                _read_pids(pids.fileno(), count)
                return time.monotonic() - begin

            start(single)
            _read_pids(pids.fileno(), 1)  # A sandbox has its own PIDs.
            processes = psutil.process_iter(["cwd"])
            (pid,) = (item.pid for item in processes if item.info["cwd"] == directory)
            time.sleep(restarts.HOST_STABLE_SECONDS + 0.5)
            yield "Crash to running again", 0.1, timed(lambda: os.kill(pid, signal.SIGKILL))
            yield f"Write {_OUTPUT_MB * scale:,} MB of output", 0.5, timed(lambda: start(writer))
            os.sync()  # Keep the writeback out of the next case.
            case, begin = f"Start {many.replicas:,} programs", time.monotonic()
            yield f"{case}: executing", 0.5, timed(lambda: start(many), many.replicas)
            wait(lambda: client.count_running(many) == many.replicas)
            yield f"{case}: reported as running", 0.5, time.monotonic() - begin


def _read_pids(pipe: int, count: int) -> list[int]:
    pids: list[int] = []
    while len(pids) < count:
        if not select.select([pipe], [], [], TIMEOUT)[0]:
            raise TimeoutError(f"only {len(pids)} of {count} programs started")
        pids += map(int, os.read(pipe, 1 << 20).split())
    return pids


@contextlib.contextmanager
def _swarmd(_programs: Sequence[Program], *, sandbox: bool = False) -> Iterator[Client]:
    with daemon() as node, asyncio.Runner() as runner:
        node.start()
        channel = runner.run(dial_control(node.socket))
        control: Any = ControlStub(channel)
        service_ids: dict[str, str] = {}

        async def create(program: Program) -> None:
            spec = api.ServiceSpec(annotations=api.Annotations(name=program.name))
            spec.replicated.replicas = program.replicas
            spec.task.container.image = "host"
            spec.task.container.command.extend(program.argv)
            if sandbox:
                spec.annotations.labels["swarmd.sandbox"] = "true"
                spec.annotations.labels["swarmd.writable-path"] = program.directory
            response = await control.CreateService(api.CreateServiceRequest(spec=spec))
            service_ids[program.name] = response.service.id

        async def count_running(program: Program) -> int:
            request = api.ListServiceStatusesRequest(services=[service_ids[program.name]])
            return int((await control.ListServiceStatuses(request)).statuses[0].running_tasks)

        try:
            yield Client(
                lambda program: runner.run(create(program)),
                lambda program: runner.run(count_running(program)),
                partial(_own_processes, node),
            )
            if sandbox:
                _print_sandbox_memory(node)
        finally:
            runner.run(channel.close())


def _print_sandbox_memory(node: Daemon) -> None:
    processes = map(psutil.Process, _own_processes(node))
    sizes = [process.memory_full_info() for process in processes if process.name() == "cat"]
    rss, private = max(size.rss for size in sizes), max(size.uss for size in sizes)
    click.echo(
        f"Largest of {len(sizes)} sandbox processes: {rss / 2**20:.2f} MiB resident,"
        f" {private / 2**20:.2f} MiB private. Target: 2 MiB."
    )


def _own_processes(node: Daemon) -> list[int]:
    """Return the parent, its subprocesses, and supervisord with its helpers."""
    commands = {
        process.pid: " ".join(process.info["cmdline"] or ())
        for process in psutil.process_iter(["cmdline"])
    }
    roots = [psutil.Process(pid) for pid, command in commands.items() if str(node.home) in command]
    family = {process.pid for root in roots for process in (root, *root.children(recursive=True))}
    return sorted(pid for pid in family if commands.get(pid) != " ".join(_IDLE_COMMAND))


@contextlib.contextmanager
def _supervisord(programs: Sequence[Program]) -> Iterator[Client]:
    sections = (
        _PROGRAM_CONFIG.format(
            name=program.name, command=shlex.join(program.argv), replicas=program.replicas
        )
        for program in programs
    )
    with tempfile.TemporaryDirectory() as directory:
        config = Path(directory, "supervisord.conf")
        config.write_text(_CONFIG + "".join(sections))
        command = [sys.executable, "-m", "supervisor.supervisord", "-c", str(config)]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
            try:
                wait(config.with_suffix(".pid").exists)
                transport = SupervisorTransport(serverurl=f"unix://{config.with_suffix('.sock')}")
                with xmlrpc.client.ServerProxy("http://localhost", transport) as rpc:
                    yield _supervisord_client(rpc.supervisor, process.pid)
            finally:
                process.terminate()


def _supervisord_client(rpc: Any, pid: int) -> Client:
    def count_running(program: Program) -> int:
        states = [(info["group"], info["statename"]) for info in rpc.getAllProcessInfo()]
        return states.count((program.name, "RUNNING"))

    return Client(
        lambda program: rpc.startProcessGroup(program.name, False), count_running, lambda: [pid]
    )


if __name__ == "__main__":
    main()
