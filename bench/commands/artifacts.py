"""Peak memory while an artifact is deployed: python -m bench.commands.artifacts [MEGABYTES]...

Each size is deployed to a new node, as a local directory and as the URL of a tar archive. The
figures are the peak resident sizes that the kernel reports for each process.
"""

import contextlib
import functools
import os
import re
import subprocess
import sys
import tarfile
import threading
import time
from collections.abc import Iterator
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import click
import psutil

from tests.support.nodes.cluster import RealNode

_POLL_SECONDS = 0.02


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


@click.command()
@click.argument("sizes", metavar="[MEGABYTES]...", type=int, nargs=-1)
def main(sizes: tuple[int, ...]) -> None:
    """Measure memory use for artifacts of each size (default: 50 and 500 MB)."""
    for megabytes in sizes or (50, 500):
        for kind in ("directory", "URL"):
            with RealNode() as node, contextlib.ExitStack() as stack:
                _write_application(directory := node.root / "app", megabytes)
                artifact = stack.enter_context(_serve(directory)) if kind == "URL" else directory
                node.run()
                print(f"{megabytes} MB, {kind}: {_deploy(node, str(artifact))}", flush=True)


if __name__ == "__main__":
    main()
