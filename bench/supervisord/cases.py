"""The measurements, which are the same for both process managers.

Each program writes a byte to a named pipe when it executes, so that no status has to be polled.
"""

import os
import select
import statistics
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Final

import psutil

from bench.daemon import TIMEOUT
from bench.supervisord.managers import SLEEP, Manager, Program
from swarmd.api.lifecycle import restarts

PIPE: Final = "started"
_REPORT: Final = f"echo >{PIPE}"
_SCRIPT: Final = f"{_REPORT} && exec {SLEEP}"
_MANUAL: Final = "autostart=false"
_WORKERS: Final = 8
_PROCESSES: Final = 200
_OUTPUT_MB: Final = 200
_LISTINGS: Final = 5
_LINE: Final = "x" * 99

Results = Iterator[tuple[str, float | None, float]]
"""The name, target ratio and seconds of each measurement."""


class Cases:
    """One round under one manager. Each case adds its programs to the file."""

    def __init__(self, manager: Manager, pipe: int, scale: int, *, overlay: bool) -> None:
        self._manager = manager
        self._pipe = pipe
        self._scale = scale
        self._overlay = overlay
        self._programs: dict[str, Program] = {}

    def daily(self) -> Results:
        """Start, list, restart and edit a server and its workers."""
        manager, count = self._manager, _WORKERS * self._scale
        web, worker = Program("web", _SCRIPT), Program("worker", _SCRIPT, count)
        self._edit(web, worker)
        yield f"Start {count + 1} processes", 1.0, self._time(manager.apply, count + 1)
        yield "Restart one program", 1.0, self._time(lambda: manager.control("restart", web), 1)
        seconds = self._time(lambda: manager.control("restart", worker), count)
        yield f"Restart {count} workers", 1.0, seconds
        self._edit(replace(worker, script=f"true && {_SCRIPT}"))
        yield "Edit their command and apply", 1.0, self._time(manager.apply, count)
        listings = [self._time(manager.list_processes, 0) for _ in range(_LISTINGS)]
        yield "List them", 0.75, statistics.median(listings)

    def output(self) -> Results:
        """Write lines as quickly as the manager reads them."""
        size = _OUTPUT_MB * self._scale
        script = f"{_REPORT} && yes {_LINE} | head -c {size}MB && {_SCRIPT}"
        for name, suffix, settings in (
            ("writer", "", ()),
            ("logger", " to stdout_logfile", ("stdout_logfile=%(here)s/out.log",)),
        ):
            _warm_page_cache(self._manager.directory, 2 * size)
            first, last, _ = self._start(Program(name, script, 1, (_MANUAL, *settings)), 2)
            yield f"Write {size:,} MB{suffix}", 0.7, last
            yield f"Write {size:,} MB{suffix}, without the start", None, last - first
            os.sync()  # Keep the writeback out of the next case.

    def crash(self) -> Results:
        """Kill a program that has been running for a while."""
        yield "Crash until executing", 0.1, self._crash("crash", has_overlay=False)
        if self._overlay:
            seconds = self._crash("attached", has_overlay=True)
            yield "Crash until executing, with an overlay network", 0.25, seconds
            seconds = self._crash("private", has_overlay=True, is_private=True)
            yield "Crash until executing, with a private network", 0.25, seconds

    def many(self) -> Results:
        """Start many processes."""
        count = _PROCESSES * self._scale
        _, executing, running = self._start(Program("many", _SCRIPT, count, (_MANUAL,)), count)
        yield f"Start {count:,} processes, until executing", 0.8, executing
        yield f"Start {count:,} processes, until running", None, running

    def failure(self) -> Results:
        """Check that a program that exits within `startsecs` fails the command."""
        program = Program("broken", f"test -e broken && sleep 0.5 && exit 1 || exec {SLEEP}")
        self._edit(program)
        self._manager.apply()
        (self._manager.directory / "broken").touch()
        begin = time.monotonic()
        try:
            self._manager.control("restart", program)
        except subprocess.CalledProcessError:
            yield "Fail the restart of a broken program", None, time.monotonic() - begin
        else:
            raise AssertionError("the restart of a broken program succeeded")

    def _edit(self, *programs: Program) -> None:
        self._programs |= {program.name: program for program in programs}
        self._manager.write(*self._programs.values())

    def _crash(self, name: str, *, has_overlay: bool, is_private: bool = False) -> float:
        directory = self._manager.directory / name  # identifies it, as a sandbox has its own PIDs
        directory.mkdir()
        script = f"{_REPORT} && cd {name} && exec {SLEEP}"
        self._edit(Program(name, script, has_overlay=has_overlay, has_private_network=is_private))
        self._time(self._manager.apply, 1)
        time.sleep(restarts.HOST_STABLE_SECONDS)
        processes = psutil.process_iter(["cwd"])
        (process,) = (item for item in processes if item.info["cwd"] == str(directory))
        return self._time(process.kill, 1)

    def _start(self, program: Program, reports: int) -> tuple[float, float, float]:
        """Return the seconds until the first report, the last one, and the command's end."""
        self._edit(program)
        self._manager.apply()
        with ThreadPoolExecutor() as pool:
            begin = time.monotonic()
            command = pool.submit(self._manager.control, "start", program)
            first, last = self._wait_for(1), self._wait_for(reports - 1)
            command.result()
        return first - begin, last - begin, time.monotonic() - begin

    def _time(self, action: Callable[[], object], reports: int) -> float:
        begin = time.monotonic()
        action()
        return self._wait_for(reports) - begin

    def _wait_for(self, reports: int) -> float:
        while reports:
            if not select.select([self._pipe], [], [], TIMEOUT)[0]:
                raise TimeoutError(f"{reports} programs did not start")
            reports -= len(os.read(self._pipe, reports))
        return time.monotonic()


def _warm_page_cache(directory: Path, megabytes: int) -> None:
    """Use and free memory. In a virtual machine, the first manager to touch it would be slower."""
    with tempfile.TemporaryFile(dir=directory) as file:
        file.writelines([bytes(1_000_000)] * megabytes)


CASES: Final = {
    case.__name__: case
    for case in (Cases.daily, Cases.output, Cases.crash, Cases.many, Cases.failure)
}
