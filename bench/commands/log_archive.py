"""python -m bench.commands.log_archive: `logs --tail` by retained size, and output throughput.

Each task writes 20 MB and is then removed by scaling its service to zero.
"""

import os
import statistics
import subprocess
import sys
import time
from pathlib import Path
from typing import Final

import click

from bench.harness.daemon import Daemon, daemon, wait

_TASK_MB: Final = 20
_THROUGHPUT_MB: Final = 200
_WRITE: Final = f"yes {'x' * 99} | head -c {{}}MB; touch {{}}; exec sleep 100000"


@click.command()
@click.option("--rounds", default=9, type=click.IntRange(1), help="Rounds to take the median of.")
@click.option("--megabytes", default=1000, type=click.IntRange(100), help="The larger size.")
def main(rounds: int, megabytes: int) -> None:
    """Compare the time to read the last lines of a small and a large archive."""
    with daemon() as node:
        node.environment = {"SWARMD_MAX_RETAINED_LOG_BYTES": str(megabytes << 22)}
        node.start()
        samples: dict[str, list[float]] = {}
        for size in dict.fromkeys((100, megabytes)):
            _retain(node, f"{size}mb", size)
            samples[f"{size}mb"] = []
        os.sync()
        for _ in range(rounds):
            for name, seconds in samples.items():
                start = time.monotonic()
                lines = _ctl(node, "service", "logs", "--tail", "100", name).count("\n")
                seconds.append(time.monotonic() - start)
                assert lines == 100, lines  # noqa: PLR2004
        click.echo(f"load {os.getloadavg()[0]:.1f}")
        for name, seconds in samples.items():
            click.echo(f"--tail 100 with {name} retained: {statistics.median(seconds):.3f} s")
        for flags in ((), ("--log-driver=file", f"--log-opt=path={node.home}/out.log")):
            rate = _THROUGHPUT_MB / _write_seconds(node, f"writer{len(flags)}", flags)
            click.echo(
                f"output with {'the file' if flags else 'the default'} driver: {rate:.0f} MB/s"
            )


def _ctl(node: Daemon, *args: str) -> str:
    command = [sys.executable, "-m", "swarmd.ctl", "--socket", str(node.socket), *args]
    return subprocess.run(command, check=True, capture_output=True, text=True).stdout


def _create(node: Daemon, name: str, script: str, *flags: str) -> None:
    _ctl(node, "service", "create", "--detach", "--name", name, *flags, "host", "sh", "-c", script)


def _retain(node: Daemon, name: str, megabytes: int) -> None:
    done = node.home / "done"
    flags = ("--replicas=0", f"--log-retention-size={2 * megabytes}m")
    _create(node, name, _WRITE.format(_TASK_MB, done), *flags)
    for _ in range(megabytes // _TASK_MB):
        _ctl(node, "service", "scale", "--detach", f"{name}=1")
        wait(done.exists)
        done.unlink()
        _ctl(node, "service", "scale", "--detach", f"{name}=0")
        wait(lambda: not any(node.state_dir.tasks.iterdir()))


def _write_seconds(node: Daemon, name: str, flags: tuple[str, ...]) -> float:
    start, done = (Path(node.home, f"{name}.{event}") for event in ("start", "done"))
    _create(node, name, f"touch {start}; {_WRITE.format(_THROUGHPUT_MB, done)}", *flags)
    wait(done.exists)
    return done.stat().st_mtime - start.stat().st_mtime


if __name__ == "__main__":
    main()
