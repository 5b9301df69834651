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
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import click
from rich.console import Console
from rich.table import Table
from supervisor.xmlrpc import SupervisorTransport

from bench.daemon import TIMEOUT, daemon, wait
from swarmd import api
from swarmd.api import restarts
from swarmd.api.protos.control_pb2_grpc import ControlStub
from swarmd.rpc.channel import dial_control

_PROGRAMS: Final = 200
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


@dataclass(frozen=True, slots=True)
class Client:
    """The operations that the benchmark needs from a process manager."""

    start: Callable[[Program], object]
    count_running: Callable[[Program], int]


ProcessManager = Callable[[Sequence[Program]], contextlib.AbstractContextManager[Client]]


@click.command()
@click.option("--rounds", default=5, type=click.IntRange(1), help="Rounds to take the median of.")
@click.option("--scale", default=1, type=click.IntRange(1), help="Size multiplier, such as 10.")
def main(rounds: int, scale: int) -> None:
    """Compare crash recovery, start-up time and output throughput with plain supervisord."""
    # Raising supervisord's minfds instead would slow down each of its forks.
    _, max_files = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (max_files, max_files))
    samples: dict[tuple[str, float], tuple[list[float], ...]] = defaultdict(lambda: ([], []))
    for _ in range(rounds):
        for column, manager in enumerate((_swarmd, _supervisord)):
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


def _measure(manager: ProcessManager, scale: int) -> Iterator[tuple[str, float, float]]:
    """Yield the name, target ratio and duration of each case."""
    with tempfile.TemporaryDirectory() as directory:
        pipe = Path(directory, "pids")
        os.mkfifo(pipe)
        report = f"echo $$ >{shlex.quote(str(pipe))} && exec sleep 100000"
        write = f"yes {_LINE} | head -c {_OUTPUT_MB * scale}MB"
        single = Program("single", ["sh", "-c", report])
        writer = Program("writer", ["sh", "-c", f"{write} && {report}"])
        many = Program("many", single.argv, _PROGRAMS * scale)
        with pipe.open("r+b", buffering=0) as pids, manager([single, writer, many]) as client:
            start = client.start

            def timed(action: Callable[[], object], count: int = 1) -> float:
                begin = time.monotonic()
                action()
                _read_pids(pids.fileno(), count)
                return time.monotonic() - begin

            start(single)
            (pid,) = _read_pids(pids.fileno(), 1)
            time.sleep(restarts.HOST_STABLE_SECONDS + 0.5)
            yield "Crash to running again", 0.25, timed(lambda: os.kill(pid, signal.SIGKILL))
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
def _swarmd(_programs: Sequence[Program]) -> Iterator[Client]:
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
            response = await control.CreateService(api.CreateServiceRequest(spec=spec))
            service_ids[program.name] = response.service.id

        async def count_running(program: Program) -> int:
            request = api.ListServiceStatusesRequest(services=[service_ids[program.name]])
            return int((await control.ListServiceStatuses(request)).statuses[0].running_tasks)

        try:
            yield Client(
                lambda program: runner.run(create(program)),
                lambda program: runner.run(count_running(program)),
            )
        finally:
            runner.run(channel.close())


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
                    yield _supervisord_client(rpc.supervisor)
            finally:
                process.terminate()


def _supervisord_client(rpc: Any) -> Client:
    def count_running(program: Program) -> int:
        states = [(info["group"], info["statename"]) for info in rpc.getAllProcessInfo()]
        return states.count((program.name, "RUNNING"))

    return Client(lambda program: rpc.startProcessGroup(program.name, False), count_running)


if __name__ == "__main__":
    main()
