"""Time deployments of a directory beside rsync, or measure their peak memory.

Usage: python -m bench.commands.artifacts [--files N]... [--runs N] [--memory MEGABYTES]...

The project is a Git checkout whose `node_modules` has most of the files. rsync copies it to the
same disk, in turns with the deployments. The CPU time of a deployment includes the client, the
node's processes and their children.

--memory deploys one large file to a new node, as a local directory and as the URL of a tar archive.
Its figures are the peak resident sizes that the kernel reports for each process.
"""

import contextlib
import functools
import os
import random
import re
import statistics
import subprocess
import sys
import tarfile
import threading
import time
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Final, NamedTuple

import click
import psutil

from bench.harness.figures import Figure, show
from tests.support.nodes.cluster import RealNode

_POLL_SECONDS: Final = 0.02
_UNCHANGED_PER_RUN: Final = 3
_PACKAGE_FILES: Final = 40
_PACKAGE_DIRECTORIES: Final = ("", "lib", "lib/internal", "dist/esm")
_COMPOSE_FILE: Final = """\
services:
  web:
    image: host
    command: sleep 100000
    x-swarmd: {artifact: ./app}
    deploy: {update_config: {monitor: 1ms}}
"""


class _Cost(NamedTuple):
    seconds: float
    cpu_seconds: float


def _write_project(project: Path, files: int) -> None:
    """Write packages whose files have a median size of 1.5 kB and a mean of 5 kB."""
    rng = random.Random(0)
    for number in range(files):
        package = project / f"app/node_modules/package-{number // _PACKAGE_FILES}"
        directory = package / rng.choice(_PACKAGE_DIRECTORIES)
        directory.mkdir(parents=True, exist_ok=True)
        size = int(rng.lognormvariate(7.3, 1.55))
        (directory / f"module-{number}.js").write_bytes(rng.randbytes(size))
    (project / "app/server.js").write_text("")
    (project / "app/.swarmdignore").write_text("*.log\n/coverage\n.env.local\n")
    (project / ".gitignore").write_text("node_modules\n")
    (project / "compose.yml").write_text(_COMPOSE_FILE)
    git = ("git", "-c", "user.name=bench", "-c", "user.email=bench@example.com")
    for arguments in (("init", "-q"), ("add", "."), ("commit", "-qm", "Add the application")):
        subprocess.run([*git, *arguments], cwd=project, check=True)


def _cpu_seconds(node: RealNode) -> float:
    """Return the CPU time of the commands that have ended, the node and its supervisord."""
    total = os.times().children_user + os.times().children_system
    for pid in node.processes():
        with contextlib.suppress(psutil.Error):
            total += sum(psutil.Process(pid).cpu_times()[:4])
    return total


def _time(node: RealNode, *command: str | Path) -> _Cost:
    os.sync()  # The node syncs its disk, which must not include the files of the previous command.
    environment = node.environment | {"XDG_CACHE_HOME": str(node.root / "cache")}
    cpu, start = _cpu_seconds(node), time.monotonic()
    subprocess.run(command, env=environment, stdout=subprocess.DEVNULL, check=True)
    return _Cost(time.monotonic() - start, _cpu_seconds(node) - cpu)


def _compare(name: str, ours: list[float], peer: list[float]) -> Iterator[Figure]:
    yield Figure(f"{name}, swarmd", statistics.median(ours), "s")
    yield Figure(f"{name}, rsync", statistics.median(peer), "s")
    yield Figure(f"{name}, ratio", statistics.median(ours) / statistics.median(peer), "times")


def _measure_time(files: int, runs: int) -> Iterator[Figure]:
    with RealNode() as node:
        project = node.root / "project"
        _write_project(project, files)
        node.run()
        swarmd = Path(sys.executable).with_name("swarmd")
        options = (f"--state-dir={node.state_dir}", "--name=bench", project / "compose.yml")
        deploy = functools.partial(_time, node, swarmd, "deploy", *options)
        rsync = functools.partial(_time, node, "rsync", "-a", f"{project}/app/")

        first, first_copy = deploy(), rsync(node.root / "copy-0")
        yield from _compare(
            f"{files} files, first, CPU", [first.cpu_seconds], [first_copy.cpu_seconds]
        )
        unchanged, unchanged_copies, changed, changed_copies = [], [], [], []
        for run in range(runs):
            previous = node.root / f"copy-{run}"
            for _ in range(_UNCHANGED_PER_RUN):
                unchanged.append(deploy().seconds)
                unchanged_copies.append(rsync(previous).seconds)
            (project / "app/server.js").write_text("changed\n" * (run + 1))
            changed.append(deploy().cpu_seconds)
            copy = rsync(f"--link-dest={previous}", node.root / f"copy-{run + 1}")
            changed_copies.append(copy.cpu_seconds)
        yield from _compare(f"{files} files, unchanged", unchanged, unchanged_copies)
        yield from _compare(f"{files} files, one changed, CPU", changed, changed_copies)


def _peak_mib(pid: int) -> float:
    with contextlib.suppress(OSError):
        if match := re.search(r"VmHWM:\s+(\d+)", Path(f"/proc/{pid}/status").read_text()):
            return int(match[1]) / 1024
    return 0.0


def _write_application(directory: Path, megabytes: int) -> None:
    directory.mkdir()
    with (directory / "data").open("wb") as file:
        for _ in range(megabytes):
            file.write(os.urandom(1_000_000))


@contextlib.contextmanager
def _serve(directory: Path) -> Iterator[str]:
    with tarfile.open(directory.with_suffix(".tar"), "w") as archive:
        archive.add(directory, ".")
    handler = functools.partial(SimpleHTTPRequestHandler, directory=str(directory.parent))
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/{directory.name}.tar"
        server.shutdown()


def _deploy(node: RealNode, artifact: str) -> str:
    pids = {name: node.worker_pid(name) for name in ("manager", "agent")}
    peaks, start = (
        dict.fromkeys(("swarmctl", "manager", "agent", "installer"), 0.0),
        time.monotonic(),
    )
    command = [sys.executable, "-m", "swarmd.ctl", "service", "create", f"--artifact={artifact}"]
    command += ["--update-monitor=1ms", "host", "sleep", "1000"]
    with subprocess.Popen(command, env=node.environment, stdout=subprocess.DEVNULL) as client:
        pids["swarmctl"] = client.pid
        while client.poll() is None:
            for child in psutil.Process(pids["agent"]).children():
                with contextlib.suppress(psutil.Error):
                    if "workers.agent.artifacts.installer" in child.cmdline():
                        pids["installer"] = child.pid
            peaks |= {name: max(peaks[name], _peak_mib(pid)) for name, pid in pids.items()}
            time.sleep(_POLL_SECONDS)
    assert client.returncode == 0
    memory = ", ".join(f"{name} {peak:.0f} MiB" for name, peak in peaks.items())
    return f"{time.monotonic() - start:.1f} s; {memory}"


def _measure_memory(megabytes: int) -> None:
    for kind in ("directory", "URL"):
        with RealNode() as node, contextlib.ExitStack() as stack:
            _write_application(directory := node.root / "app", megabytes)
            artifact = stack.enter_context(_serve(directory)) if kind == "URL" else directory
            node.run()
            print(f"{megabytes} MB, {kind}: {_deploy(node, str(artifact))}", flush=True)


@click.command()
@click.option("--files", multiple=True, default=(4000, 40_000), help="Size of the project.")
@click.option("--runs", default=2, show_default=True, help="Changes to take the median of.")
@click.option("--memory", multiple=True, type=int, help="Measure the memory for so many MB.")
@click.option("--json", "as_json", is_flag=True, help="Print JSON instead of a table.")
def main(files: tuple[int, ...], runs: int, memory: tuple[int, ...], as_json: bool) -> None:
    """Measure a first and an unchanged deployment, and one with a changed file."""
    for megabytes in memory:
        _measure_memory(megabytes)
    if not memory:
        show((figure for size in files for figure in _measure_time(size, runs)), as_json=as_json)


if __name__ == "__main__":
    main()
