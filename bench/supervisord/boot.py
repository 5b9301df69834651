"""Compare the time from the start of a process manager until its 20 programs execute."""

import os
import select
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import click

from bench.harness.daemon import TIMEOUT
from bench.supervisord.cases import PIPE
from bench.supervisord.managers import SLEEP, Program, Supervisord, run
from tests.support.host.ports import free_port

_PROGRAMS: Final = [Program(f"app{n}", f"echo >{PIPE} && exec {SLEEP}") for n in range(20)]


def compare_boot(rounds: int) -> None:
    """Alternate between a converted file, a deployed one and plain supervisord."""
    samples = [[_boot(case) for case in ("converted", "deployed", "plain")] for _ in range(rounds)]
    converted, deployed, plain = map(statistics.median, zip(*samples, strict=True))
    for name, seconds in (("converted", converted), ("deployed", deployed)):
        click.echo(f"{name}: {seconds:.2f} s, supervisord {plain:.2f} s: {seconds / plain:.2f}")
    click.echo(f"Target: 1.6. Load: {os.getloadavg()[0]:.1f}")


def _boot(case: str) -> float:
    with tempfile.TemporaryDirectory() as directory:
        site = Supervisord(Path(directory))
        site.write(*_PROGRAMS)
        os.mkfifo(site.directory / PIPE)
        with (site.directory / PIPE).open("r+b", buffering=0) as pipe:
            if case == "plain":
                return _boot_supervisord(site, pipe.fileno())
            return _boot_swarmd(site, pipe.fileno(), converts=case == "converted")


def _boot_supervisord(site: Supervisord, pipe: int) -> float:
    process, seconds = _time(pipe, ["supervisord", "-c", str(site.file)])
    process.terminate()
    process.wait()
    return seconds


def _boot_swarmd(site: Supervisord, pipe: int, *, converts: bool) -> float:
    """Deploy the programs, stop the node with them, and time its next start."""
    state, file = f"--state-dir={site.directory}/state", site.file
    start = ["swarmd", "start", state, "--networks=off"]
    start += [f"--listen-control-api={site.directory}/s.sock"]
    start += [f"--listen-remote-api=127.0.0.1:{free_port()}"]
    try:
        run(*start)
        if converts:
            file = site.directory / "compose.yml"
            file.write_text(run("swarmctl", "stack", "from-supervisor", "--no-pin", str(site.file)))
        run("swarmd", "deploy", state, "--name=shop", str(file))
        _read_reports(pipe)
        run("swarmd", "stop", "--tasks", state)
        process, seconds = _time(pipe, start)
        process.wait()
        return seconds
    finally:
        run("swarmd", "stop", "--tasks", state)


def _time(pipe: int, command: Sequence[str]) -> tuple[subprocess.Popen[bytes], float]:
    begin, script = time.monotonic(), Path(sys.executable).with_name(command[0])
    process = subprocess.Popen([script, *command[1:]], stdout=subprocess.DEVNULL)
    return process, _read_reports(pipe) - begin


def _read_reports(pipe: int) -> float:
    """Wait until every program has executed, and return the time."""
    for _ in _PROGRAMS:
        if not select.select([pipe], [], [], TIMEOUT)[0]:
            raise TimeoutError("a program did not start")
        os.read(pipe, 1)
    return time.monotonic()
