"""A year's events on one Debian 13 server with systemd, the package and the default settings.

The programs and commands are in the directory `load`. They record their own events, so the counts
do not depend on swarmd. The run ends when every count is reached, and fails if a process of swarmd
exits. It then times the status and a crash restart beside a new server with the same stacks.

Requires mmdebstrap. Set DIST to use a package that is already built.
"""

import contextlib
import json
import shutil
import statistics
import tempfile
import threading
import time
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import NamedTuple

import click
import psutil

from bench.harness.figures import Figure
from bench.long_runs.endurance.samples import (
    Sample,
    Samples,
    measure_directories,
    measure_processes,
)
from tests.packages.cloud import Cloud
from tests.packages.images import create_image
from tests.packages.system import SystemdSystem
from tests.support.versions.release_files import build


class _Step(NamedTuple):
    """A function of steps.sh. Each of its clients runs an equal share of the calls."""

    function: str
    calls_per_year: int
    clients: int


_STEPS = (_Step("deploy", 1000, 4), _Step("query", 5000, 4), _Step("use_temporary_program", 250, 1))
_BACKGROUND_EVENTS_PER_YEAR = {"exits": 50_000, "scheduled-runs": 10_000, "megabytes": 10_000}
_STACKS = 4
_TIMED_CALLS = 50
_UNIT = "system.slice/swarmd.service"
_PERMANENT = ("supervisord", "parent", "manager", "agent")
_DIRECTORIES = {
    "store": "var/lib/swarmd/store",
    "uploads": "var/lib/swarmd/uploads",
    "current task logs": "var/lib/swarmd/tasks",
    "archived task logs": "var/lib/swarmd/worker/logs",
    "own logs": "var/lib/swarmd/log",
    "other state": "var/lib/swarmd",
    "releases": "var/lib/swarmd-apps",
    "systemd journal": "var/log/journal",
    "/run": "run",
    "/tmp": "tmp",
}


def measure(years: float, interval: float, samples: Samples) -> Iterator[Figure]:
    with _create_cloud() as cloud:
        server = _set_up_server(cloud, "used", "10.0.0.1")
        processes = _find_processes(server)
        permanent = {name: processes[name] for name in _PERMANENT}
        yield from _run_load(server, years, interval, samples, permanent)
        new = _set_up_server(cloud, "new", "10.0.0.2")
        yield from _time_operations({"new server": new, "after the run": server})
        measure_processes(permanent)
    yield from samples.summarize()


@contextlib.contextmanager
def _create_cloud() -> Iterator[Cloud]:
    with tempfile.TemporaryDirectory(dir="/var/tmp") as name:  # /tmp may be a tmpfs.
        directory = Path(name)
        dist = build(directory).package.parent
        with Cloud(create_image(directory, "trixie"), dist, directory, layered=True) as cloud:
            cloud.start_network()
            yield cloud


def _set_up_server(cloud: Cloud, name: str, address: str) -> SystemdSystem:
    server = cloud.add_server(name, address)
    shutil.copytree(Path(__file__).with_name("load"), server.tree / "srv/load")
    server.check(_call("install_swarmd"))
    for number in range(_STACKS):
        server.check(_call("deploy", number))
    server.check(_call("start_background"))
    server.wait("[ -s /run/events/scheduled-runs ]")
    return server


def _call(function: str, number: int = 0) -> str:
    return f". /srv/load/steps.sh; {function} {number}"


def _run_load(
    server: SystemdSystem,
    years: float,
    interval: float,
    samples: Samples,
    permanent: dict[str, psutil.Process],
) -> Iterator[Figure]:
    start, stopped = time.monotonic(), threading.Event()
    with ThreadPoolExecutor(sum(step.clients for step in _STEPS)) as pool:
        clients = [
            pool.submit(_run_client, server, step, client, years, stopped)
            for step in _STEPS
            for client in range(step.clients)
        ]
        try:
            while True:
                time.sleep(interval)
                events = _count_events(server)
                counts: Sample = {(name, ""): count for name, count in events.items()}
                samples.add(counts | measure_processes(permanent) | _sample(server))
                if all(client.done() for client in clients) and all(
                    events.get(name, 0) >= years * count
                    for name, count in _BACKGROUND_EVENTS_PER_YEAR.items()
                ):
                    break
        finally:
            stopped.set()
    yield Figure("duration", (time.monotonic() - start) / 60, "min")
    yield Figure("failed steps", sum(client.result() for client in clients), "")
    for name, count in events.items():
        yield Figure(f"{name}, total", count, "")


def _run_client(
    server: SystemdSystem, step: _Step, client: int, years: float, stopped: threading.Event
) -> int:
    """Make one client's calls, and return the number that failed.

    The exits set the pace, so that the mix of events stays the same on a slow or busy machine.
    """
    exits, failures = _root(server) / "run/events/exits", 0
    for index in range(client, round(years * step.calls_per_year), step.clients):
        due = _BACKGROUND_EVENTS_PER_YEAR["exits"] * index / step.calls_per_year
        while exits.read_bytes().count(b"\n") < due and not stopped.is_set():
            time.sleep(0.5)
        if stopped.is_set():
            break
        number = _STACKS + index  # The first releases are already deployed.
        status, output = server.run(_call(step.function, number))
        if status:
            click.echo(f"{time.strftime('%T')} {step.function} {number}: {output}", err=True)
            failures += 1
    return failures


def _root(server: SystemdSystem) -> Path:
    """Return the server's root directory, including its own mounts."""
    return Path(f"/proc/{server.init.pid}/root")


def _count_events(server: SystemdSystem) -> dict[str, int]:
    events = {}
    for file in sorted((_root(server) / "run/events").iterdir()):
        lines = file.read_bytes().split()
        # A release starts again after a rollback.
        events[file.name] = len(set(lines) if file.name == "releases" else lines)
    return events


def _find_processes(server: SystemdSystem) -> dict[str, psutil.Process]:
    """Return swarmd's processes by name. The clients are not descendants of the server's init."""
    processes: dict[str, psutil.Process] = {}
    for process in server.init.children(recursive=True):
        with contextlib.suppress(psutil.NoSuchProcess):
            command = process.cmdline()
            if command and command[0].startswith("/opt/swarmd/"):
                # A new fork has the command line of its parent, which is listed before it.
                processes.setdefault(_process_name(command), process)
    return processes


def _process_name(command: list[str]) -> str:
    """Return the last part of the name of the module or script."""
    if command[-1] == "run":
        return "parent"
    modules = [word.rpartition(".")[2] for word in command if word.startswith("workers.")]
    scripts = [Path(word).stem for word in command[1:] if word.startswith("/")]
    return [*modules, *scripts, "other"][0]


def _sample(server: SystemdSystem) -> Sample:
    """Measure the kernel's and the store's objects, the directories and on-demand processes."""
    root, unit = _root(server), server.cgroup / _UNIT
    sample: Sample = {
        ("cgroups", ""): _read_counter(unit / "cgroup.stat", "nr_descendants"),
        ("dying cgroups", ""): _read_counter(unit / "cgroup.stat", "nr_dying_descendants"),
        ("mounts", ""): (root.parent / "mounts").read_text().count("\n"),
        ("network devices", ""): len(list((root / "sys/class/net").iterdir())),
        ("processes", ""): len(list(root.glob("proc/[0-9]*"))),
    }
    rows = server.check("swarmd store dump --format=json 2>/dev/null").splitlines()
    kinds = Counter(json.loads(row)["kind"] for row in rows)
    sample["stored objects", ""] = len(rows)
    sample |= {(f"stored objects: {kind}", ""): count for kind, count in kinds.items()}
    for name, process in _find_processes(server).items():
        if name not in _PERMANENT:
            with contextlib.suppress(psutil.NoSuchProcess):
                sample |= measure_processes({name: process})
    return sample | measure_directories({name: root / path for name, path in _DIRECTORIES.items()})


def _read_counter(file: Path, name: str) -> int:
    return int(dict(line.split() for line in file.read_text().splitlines())[name])


def _time_operations(servers: dict[str, SystemdSystem]) -> Iterator[Figure]:
    """Stop the load, and yield medians. The servers take turns, because a host's speed drifts."""
    for server in servers.values():
        server.check("swarmd stop background")
    time.sleep(15)
    for name, function in (("status", "time_status"), ("crash restart", "time_crash_restart")):
        rounds = [
            {label: _time_call(server, function) for label, server in servers.items()}
            for _ in range(_TIMED_CALLS)
        ]
        for label in servers:
            wall, cpu = zip(*(times[label] for times in rounds), strict=True)
            yield Figure(f"{name}, {label}", statistics.median(wall), "ms")
            yield Figure(f"{name}, CPU time of swarmd, {label}", statistics.median(cpu), "ms")


def _time_call(server: SystemdSystem, function: str) -> tuple[float, float]:
    """Return the duration and the CPU time of swarmd's unit, which excludes the client, in ms."""
    usage = server.cgroup / _UNIT / "cpu.stat"
    before = _read_counter(usage, "usage_usec")
    wall = int(server.check(_call(function)))
    time.sleep(0.3)  # Include the work that follows, such as the removal of an old task.
    cpu = _read_counter(usage, "usage_usec") - before
    time.sleep(0.5)  # The probe has to outlast its `min_uptime` before its next turn.
    return wall / 1000, cpu / 1000
