"""Compare swarmd with PM2 and supervisord: python -m bench.supervisord.peers. Requires npm.

Each manager runs the same programs through its own commands, with its default settings. A program
writes a byte to a named pipe when it executes, and that ends each measurement except the status.
"""

import contextlib
import json
import os
import statistics
import subprocess
import tempfile
import time
from collections import defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Final

import click
import psutil
from rich.console import Console
from rich.table import Table

from bench.harness.daemon import wait
from bench.harness.pm2 import add_to_path
from bench.supervisord.cases import PIPE, SCRIPT, wait_for_reports
from bench.supervisord.idle import SETTLE_SECONDS, measure_idle
from bench.supervisord.managers import (
    Program,
    Supervisord,
    describe,
    manager_pids,
    prepare_host,
    program_processes,
    run,
)
from swarmd.rules.lifecycle import task_restarts
from tests.support.host.ports import free_port

_SAMPLES: Final = 5  # of the short measurements, in each round
_PAUSE_SECONDS: Final = 0.5

Command = Sequence[str]
Results = Iterator[tuple[str, float]]


@dataclass(frozen=True, slots=True, kw_only=True)
class Commands:
    """The command lines of one manager. `restart` is followed by a program's name."""

    start: Command
    deploy: Command
    status: Command
    restart: Command
    shut_down: Sequence[Command]
    boot: Command


def _swarmd_with_conf(directory: Path, programs: Sequence[Program]) -> Commands:
    site, state = Supervisord(directory), f"--state-dir={directory}/state"
    site.write(*programs)
    start = ["swarmd", "start", state, f"--listen-control-api={directory}/s.sock"]
    start += [f"--listen-remote-api=127.0.0.1:{free_port()}"]
    start += ["--networks=off"] if os.getuid() else []
    return Commands(
        start=start,
        deploy=("swarmd", "deploy", state, "--name=shop", str(site.file)),
        status=("swarmd", "status", state),
        restart=("swarmd", "restart", state),
        shut_down=[("swarmd", "stop", "--tasks", state)],
        boot=start,
    )


def _swarmd(directory: Path, programs: Sequence[Program]) -> Commands:
    commands, file = _swarmd_with_conf(directory, programs), directory / "compose.yml"
    *deploy, conf = commands.deploy
    file.write_text(run("swarmctl", "stack", "from-supervisor", "--no-pin", conf))
    return replace(commands, deploy=(*deploy, str(file)))


def _supervisord(directory: Path, programs: Sequence[Program]) -> Commands:
    site, staged = Supervisord(directory), directory / "programs.conf"
    site.write()
    staged.write_text("".join(map(Program.section, programs)))
    site.file.write_text(site.file.read_text().replace("nodaemon=true", "nodaemon=false"))
    start = ("supervisord", "-c", str(site.file))
    control = ("supervisorctl", "-c", str(site.file))
    return Commands(
        start=("sh", "-c", f'"$@" && cat {staged} >>{site.file}', "sh", *start),
        deploy=(*control, "update"),
        status=(*control, "status"),
        restart=(*control, "restart"),
        shut_down=[(*control, "shutdown")],
        boot=start,
    )


def _pm2(directory: Path, programs: Sequence[Program]) -> Commands:
    shell = {"script": "/bin/sh", "interpreter": "none", "cwd": str(directory)}
    apps = [{"name": item.name, "args": ["-c", item.script], **shell} for item in programs]
    file = directory / "ecosystem.json"
    file.write_text(json.dumps({"apps": apps}))
    pm2 = ("env", f"PM2_HOME={directory}")
    return Commands(
        start=(*pm2, "pm2", "ping"),
        deploy=(*pm2, "pm2", "start", str(file)),
        status=(*pm2, "pm2", "ls"),
        restart=(*pm2, "pm2", "restart"),
        shut_down=[(*pm2, "pm2", "save"), (*pm2, "pm2", "kill")],
        boot=(*pm2, "pm2", "resurrect"),
    )


_MANAGERS: Final[Mapping[str, Callable[[Path, Sequence[Program]], Commands]]] = {
    "swarmd": _swarmd,
    "swarmd-conf": _swarmd_with_conf,
    "pm2": _pm2,
    "supervisord": _supervisord,
}


@click.command()
@click.option("--rounds", default=5, type=click.IntRange(1), help="Rounds to take the median of.")
@click.option("--programs", default=20, type=click.IntRange(_SAMPLES), help="Number of programs.")
@click.option("--idle", default=0, metavar="SECONDS", help="Also measure the cost of idling.")
@click.option("--only", multiple=True, type=click.Choice(list(_MANAGERS)), help="Run only these.")
def main(rounds: int, programs: int, idle: int, only: Collection[str]) -> None:
    """Alternate between the managers. swarmd-conf is swarmd with a deployed supervisord.conf."""
    names = [name for name in _MANAGERS if name in only or not only]
    add_to_path()
    prepare_host()
    samples: dict[str, dict[str, list[float]]] = defaultdict(lambda: defaultdict(list))
    for _ in range(rounds):
        for name, row, value in _run_round(names, programs, idle):
            samples[row][name].append(value)
    table = Table(f"load {os.getloadavg()[0]:.1f}", *names, box=None, pad_edge=False)
    for row, columns in samples.items():
        table.add_row(row, *(_summarize(columns[name]) for name in names))
    Console(width=160).print(table)


def _summarize(values: Sequence[float]) -> str:
    if not values:
        return ""
    return f"{statistics.median(values):.4g} ({min(values):.4g} to {max(values):.4g})"


def _run_round(names: Sequence[str], count: int, idle: int) -> Iterator[tuple[str, str, float]]:
    """Time the managers one after the other, and then let them idle side by side."""
    programs = [Program(f"app{number}", SCRIPT) for number in range(count)]
    directories = {}
    with contextlib.ExitStack() as stack:
        for name in names:
            directory = directories[name] = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            os.mkfifo(directory / PIPE)
            pipe = stack.enter_context((directory / PIPE).open("r+b", buffering=0))
            commands = _MANAGERS[name](directory, programs)
            _run(commands.start)
            stack.callback(_shut_down, commands, directory)
            for row, value in _measure(commands, directory, programs, pipe.fileno()):
                yield name, row, value
        if idle:
            time.sleep(SETTLE_SECONDS)
            yield from _measure_idle(directories, idle)


def _measure(
    commands: Commands, directory: Path, programs: Sequence[Program], pipe: int
) -> Results:
    yield "Deploy, s", _time_command(commands.deploy, pipe, len(programs))
    time.sleep(task_restarts.HOST_STABLE_SECONDS)  # An earlier crash would be part of a loop.
    victims = program_processes(directory)[:_SAMPLES]
    crashes = [_time(partial(_crash, victim, pipe)) for victim in victims]
    yield "Crash, ms", 1000 * statistics.median(crashes)
    listings = [_time(partial(_run, commands.status)) for _ in range(_SAMPLES)]
    yield "Status, s", statistics.median(listings)
    yield "Restart one, s", _time_command((*commands.restart, programs[-1].name), pipe, 1)
    _shut_down(commands, directory)
    yield "Boot, s", _time_command(commands.boot, pipe, len(programs))
    time.sleep(task_restarts.HOST_STABLE_SECONDS)  # Keep its remaining work out of the next case.


def _measure_idle(
    directories: Mapping[str, Path], seconds: int
) -> Iterator[tuple[str, str, float]]:
    pids = {name: manager_pids(directory) for name, directory in directories.items()}
    costs = measure_idle([pid for group in pids.values() for pid in group], seconds)
    for name, group in pids.items():
        yield name, "Idle CPU, % of a core", sum(costs[pid].cpu_percent for pid in group)
        yield name, "Idle wake-ups, 1/s", sum(costs[pid].wakeups_per_second for pid in group)
        yield name, "Memory, MiB", sum(costs[pid].mebibytes for pid in group)
        for pid in group:
            yield name, f"  {describe(pid)}", costs[pid].mebibytes


def _crash(process: psutil.Process, pipe: int) -> None:
    process.kill()
    wait_for_reports(pipe, 1)


def _time(action: Callable[[], object]) -> float:
    time.sleep(_PAUSE_SECONDS)
    begin = time.monotonic()
    action()
    return time.monotonic() - begin


def _time_command(command: Command, pipe: int, reports: int) -> float:
    """Return the seconds until the programs execute, once the command has also succeeded."""
    time.sleep(_PAUSE_SECONDS)
    begin = time.monotonic()
    with subprocess.Popen(command, stdout=subprocess.DEVNULL) as process:
        seconds = wait_for_reports(pipe, reports) - begin
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, command)
    return seconds


def _shut_down(commands: Commands, directory: Path) -> None:
    for command in commands.shut_down:
        _run(command)
    wait(lambda: not manager_pids(directory))


def _run(command: Command) -> None:
    # With a timeout, `run` would poll and round the time up to the next 50 ms.
    subprocess.run(command, stdout=subprocess.DEVNULL, check=True)


if __name__ == "__main__":
    main()
