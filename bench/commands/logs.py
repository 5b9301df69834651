"""Time searching and following logs beside PM2 and journalctl: python -m bench.commands.logs.

Both managers run the same programs. journalctl reads the same lines from a journal file, if the
package systemd-journal-remote is installed. Each search is timed until `grep` returns.
"""

import contextlib
import os
import shlex
import statistics
import subprocess
import sys
import time
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final, NamedTuple

import click
import psutil
from rich.console import Console
from rich.table import Table

from bench.harness.daemon import Daemon, daemon, wait
from bench.harness.pm2 import add_to_path
from bench.supervisord.managers import prepare_host

_JOURNAL_REMOTE: Final = Path("/lib/systemd/systemd-journal-remote")
_LINE: Final = "GET /orders/%08d 200 " + "x" * 74 + "\n"  # 100 bytes
_WRITER: Final = f"""
import os, sys, tempfile, time
lines, burst = map(int, sys.argv[1:3])
for start in range(0, lines, burst):
    os.write(1, "".join({_LINE!r} % n for n in range(start, start + burst)).encode())
    time.sleep(0.001)
tempfile.mkstemp(dir=sys.argv[3])
time.sleep(100000)
"""
_TICKER: Final = """
import os, time
while True:
    os.write(1, b"tick %f\\n" % time.time())
    time.sleep(0.037)
"""
_TICKS: Final = 100
_PM2_MAX_MEGABYTES: Final = 10  # It prints no more of a file.

Command = Sequence[str]


class Case(NamedTuple):
    """An input. `burst` is the number of lines in each write, which share a timestamp."""

    megabytes: int
    replicas: int
    burst: int

    @property
    def lines(self) -> int:
        return self.megabytes * 10_000


_CASES: Final = {
    "10 MB, 1 replica": Case(10, 1, 100),
    "38 MB, 1 replica": Case(38, 1, 100),
    "100 MB, 4 replicas": Case(100, 4, 100),
    "10 MB, 8 replicas, line by line": Case(10, 8, 1),
}


@click.command()
@click.option("--rounds", default=3, type=click.IntRange(1), help="Rounds to take the median of.")
def main(rounds: int) -> None:
    """Print the median of each tool, and the peak memory of swarmd's command."""
    add_to_path()
    prepare_host()
    columns = "swarmd", "swarmd, JSON", "pm2", "journalctl"
    table = Table("", *columns, "swarmd, MiB", box=None, pad_edge=False)
    with daemon() as node, contextlib.ExitStack() as stack:
        node.start()
        os.environ |= {"PM2_HOME": f"{node.home}/pm2", "SWARMD_STATE_DIR": str(node.state_dir.root)}
        stack.callback(_run, ("pm2", "kill"))
        for number, (title, case) in enumerate(_CASES.items()):
            commands = _prepare(node, f"app{number}", case)
            seconds, mebibytes = _search(commands, case, rounds)
            cells = (f"{seconds[name]:.2f}" if name in seconds else "" for name in columns)
            table.add_row(f"{title}, s", *cells, f"{mebibytes:.0f}")
        swarmd, pm2 = _start(node, "ticker", 1, _TICKER)
        delays = _follow([*swarmd, "--follow", "--tail=0"]), _follow([*pm2, "--lines=0"])
        table.add_row("Delay of --follow, ms", f"{delays[0]:.1f}", "", f"{delays[1]:.1f}")
    click.echo(f"load {os.getloadavg()[0]:.1f}")
    Console(width=120).print(table)


def _start(node: Daemon, name: str, replicas: int, *code: str) -> tuple[Command, Command]:
    """Run a Python program under both managers, and return the commands that print its log."""
    script = node.home / f"{name}.py"
    script.write_text(code[0])
    create = ["service", "create", "--detach", f"--name={name}", f"--replicas={replicas}", "host"]
    program = [sys.executable, str(script), *code[1:]]
    _run(["swarmctl", *create, *program])
    for _ in range(replicas):
        _run(["pm2", "start", program[0], "--force", f"--name={name}", "--", *program[1:]])
    return ["swarmd", "logs", name], ["pm2", "logs", name]


def _prepare(node: Daemon, name: str, case: Case) -> dict[str, Command]:
    (done := node.home / name).mkdir()
    arguments = str(case.lines // case.replicas), str(case.burst), str(done)
    swarmd, pm2 = _start(node, name, case.replicas, _WRITER, *arguments)
    wait(lambda: len(list(done.iterdir())) == 2 * case.replicas)
    commands: dict[str, Command] = {
        "swarmd": swarmd,
        "swarmd, JSON": [*swarmd, "--format=json"],
    }
    if case.megabytes <= _PM2_MAX_MEGABYTES:
        commands["pm2"] = [*pm2, "--nostream", f"--lines={case.lines}"]
    if _JOURNAL_REMOTE.exists() and case.replicas == 1:
        entries, journal = b"".join(_journal_entries(name, case)), done / "app.journal"
        write = [str(_JOURNAL_REMOTE), f"--output={journal}", "-"]
        subprocess.run(write, input=entries, check=True, capture_output=True)
        commands["journalctl"] = ["journalctl", f"--directory={done}", f"--identifier={name}"]
    os.sync()
    return commands


def _journal_entries(name: str, case: Case) -> Iterator[bytes]:
    start = time.time_ns() // 1000
    for number in range(case.lines):
        yield (
            f"__REALTIME_TIMESTAMP={start + number}\n__MONOTONIC_TIMESTAMP={number + 1}\n"
            f"_BOOT_ID={'1' * 32}\nSYSLOG_IDENTIFIER={name}\nMESSAGE={_LINE % number}\n"
        ).encode()


def _search(
    commands: Mapping[str, Command], case: Case, rounds: int
) -> tuple[dict[str, float], float]:
    samples: dict[str, list[float]] = {name: [] for name in commands}
    for _ in range(rounds):
        for name, command in commands.items():
            begin = time.monotonic()
            found = _run(["sh", "-c", f"{shlex.join(command)} | grep -c /orders/"])
            samples[name].append(time.monotonic() - begin)
            if int(found) != case.lines:
                raise click.ClickException(f"{name} printed {found.strip()} of {case.lines} lines")
    peak = 0
    with psutil.Popen(commands["swarmd"], stdout=subprocess.DEVNULL) as process:
        while size := process.memory_info().rss:  # ru_maxrss would include this process
            peak = max(peak, size)
            time.sleep(0.005)
    medians = {name: statistics.median(values) for name, values in samples.items()}
    return medians, peak / (1 << 20)


def _follow(command: Command) -> float:
    """Return the median milliseconds from a program's write until the command prints it."""
    delays: list[float] = []
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as process:
        for line in process.stdout or ():
            if "tick " in line:
                delays.append(1000 * (time.time() - float(line.split()[-1])))
            if len(delays) == _TICKS:
                break
        process.terminate()
    return statistics.median(delays)


def _run(command: Command) -> str:
    return subprocess.run(command, check=True, stdout=subprocess.PIPE, text=True).stdout


if __name__ == "__main__":
    main()
