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
from functools import partial
from pathlib import Path
from typing import Final

import psutil

from bench.harness.daemon import TIMEOUT
from bench.supervisord.managers import SLEEP, Manager, Program, cpu_seconds
from swarmd.rules.lifecycle import task_restarts

PIPE: Final = "started"
_REPORT: Final = f"echo >{PIPE}"
SCRIPT: Final = f"{_REPORT} && exec {SLEEP}"
_MANUAL: Final = "autostart=false"
_WORKERS: Final = 8
_PROCESSES: Final = 200
_SERVICES: Final = 100
_STARTSECS: Final = 1
_OUTPUT_MB: Final = 200
_LISTINGS: Final = 5
_LINE: Final = "x" * 99

Results = Iterator[tuple[str, float]]
"""The name and the seconds of each measurement."""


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
        web, worker = Program("web", SCRIPT), Program("worker", SCRIPT, count)
        self._edit(web, worker)
        for name, action, reports in (
            (f"Start {count + 1} processes", manager.apply, count + 1),
            ("Restart one program", partial(manager.control, "restart", web), 1),
        ):
            seconds = self._time(action, reports)
            yield name, seconds
            yield f"{name}, beyond startsecs", seconds - _STARTSECS
        seconds = self._time(lambda: manager.control("restart", worker), count)
        yield f"Restart {count} workers", seconds
        self._edit(replace(worker, script=f"true && {SCRIPT}"))
        yield "Edit their command and apply", self._time(manager.apply, count)
        listings = [self._time(manager.list_processes, 0) for _ in range(_LISTINGS)]
        yield "List them", statistics.median(listings)

    def output(self) -> Results:
        """Write lines as quickly as the manager reads them."""
        size = _OUTPUT_MB * self._scale
        script = f"{_REPORT} && yes {_LINE} | head -c {size}MB && {SCRIPT}"
        for name, suffix, settings in (
            ("writer", "", ()),
            ("logger", " to stdout_logfile", ("stdout_logfile=%(here)s/out.log",)),
        ):
            _warm_page_cache(self._manager.directory, 2 * size)
            start = self._add(Program(name, script, 1, (_MANUAL, *settings)))
            reader = [self._manager.supervisord().pid]
            before = cpu_seconds(reader)
            first, last, _ = self._observe(start, 2)
            yield f"Write {size:,} MB{suffix}", last
            yield f"Write {size:,} MB{suffix}, without the start", last - first
            yield f"Write {size:,} MB{suffix}, the reader's CPU", cpu_seconds(reader) - before
            os.sync()  # Keep the writeback out of the next case.

    def crash(self) -> Results:
        """Kill a program that has been running for a while."""
        yield "Crash until executing", self._crash("crash", has_overlay=False)
        if self._overlay:
            seconds = self._crash("attached", has_overlay=True)
            yield "Crash until executing, with an overlay network", seconds
            seconds = self._crash("private", has_overlay=True, is_private=True)
            yield "Crash until executing, with a private network", seconds

    def many(self) -> Results:
        """Start many processes."""
        count = _PROCESSES * self._scale
        start = self._add(Program("many", SCRIPT, count, (_MANUAL,)))
        yield from self._burst(f"Start {count:,} processes", start, count)

    def services(self) -> Results:
        """Deploy many programs of one process each."""
        count = _SERVICES * self._scale
        self._add(Program("stopped", SCRIPT, 1, (_MANUAL,)))
        self._edit(*(Program(f"app{number}", SCRIPT) for number in range(count)))
        yield from self._burst(f"Deploy {count:,} services", self._manager.apply, count)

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
            yield "Fail the restart of a broken program", time.monotonic() - begin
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
        time.sleep(task_restarts.HOST_STABLE_SECONDS)
        processes = psutil.process_iter(["cwd"])
        (process,) = (item for item in processes if item.info["cwd"] == str(directory))
        return self._time(process.kill, 1)

    def _add(self, program: Program) -> Callable[[], None]:
        """Add a program that does not start automatically, and return its start command."""
        self._edit(program)
        self._manager.apply()
        return partial(self._manager.control, "start", program)

    def _burst(self, name: str, action: Callable[[], None], count: int) -> Results:
        before = self._manager.total_cpu_seconds()
        _, executing, running = self._observe(action, count)
        yield f"{name}, until executing", executing
        yield f"{name}, until running", running
        yield f"{name}, CPU time", self._manager.total_cpu_seconds() - before

    def _observe(self, action: Callable[[], None], reports: int) -> tuple[float, float, float]:
        """Return the seconds until the first report, the last one, and the command's end."""
        with ThreadPoolExecutor() as pool:
            begin = time.monotonic()
            command = pool.submit(action)
            first, last = wait_for_reports(self._pipe, 1), wait_for_reports(self._pipe, reports - 1)
            command.result()
        return first - begin, last - begin, time.monotonic() - begin

    def _time(self, action: Callable[[], object], reports: int) -> float:
        begin = time.monotonic()
        action()
        return wait_for_reports(self._pipe, reports) - begin


def wait_for_reports(pipe: int, reports: int) -> float:
    """Wait until this many programs have executed, and return the time."""
    while reports:
        if not select.select([pipe], [], [], TIMEOUT)[0]:
            raise TimeoutError(f"{reports} programs did not start")
        reports -= len(os.read(pipe, reports))
    return time.monotonic()


def _warm_page_cache(directory: Path, megabytes: int) -> None:
    """Use and free memory. In a virtual machine, the first manager to touch it would be slower."""
    with tempfile.TemporaryFile(dir=directory) as file:
        file.writelines([bytes(1_000_000)] * megabytes)


CASES: Final = {
    case.__name__: case
    for case in (Cases.daily, Cases.output, Cases.crash, Cases.many, Cases.services, Cases.failure)
}
