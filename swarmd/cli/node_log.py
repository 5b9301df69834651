"""Print and follow the log that supervisord writes for the node."""

import io
import itertools
import os
import re
import time
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Final, TextIO

import click

from swarmd.cli.node_report import NodeReport
from swarmd.errors import ExitStatus
from swarmd.state.state_dir import StateDir, supervisord_socket

_POLL_SECONDS: Final = 0.05
_MAX_LINE_CHARS: Final = 1 << 20
_RECENT_LINES: Final = 1000
_RECORD: Final = re.compile(r'\d{4}-\S+\s+\w+\s+(\w+)|\{.*?"process": "(\w+)"')


def show(state_dir: Path, lines: int, worker: str | None, *, follow: bool) -> None:
    """Print the last lines of the log of swarmd, or of one of its subprocesses."""
    directory = StateDir(state_dir)
    path = log_path(directory)
    if not path.is_file():
        path = _external_log_path(directory) or path
    if not path.is_file() and not read_log(directory):
        message = f"{path} does not exist: in the foreground, the log goes to the terminal"
        raise click.ClickException(message)
    matches = _process_filter(worker)
    unwritten = _unwritten(directory, path)
    with _open(path) as file:  # It is read twice, because the selected lines may not fit in memory.
        total = sum(map(_process_filter(worker), _lines(file, unwritten)))
        selected = filter(matches, _lines(file, unwritten))
        for line in itertools.islice(selected, max(0, total - lines), total):
            click.echo(line)
    if not follow:
        return
    try:
        for line in filter(matches, _follow(path)):
            click.echo(line)
    except KeyboardInterrupt:
        raise SystemExit(ExitStatus.INTERRUPTED) from None


def log_path(state_dir: StateDir) -> Path:
    return state_dir.root / "log" / "swarmd.log"


def _external_log_path(state_dir: StateDir) -> Path | None:
    """Return the log path configured in the operator's own supervisord, if any."""
    from swarmd.cli.supervisord import find_supervisord  # noqa: PLC0415 - rarely needed

    supervisord = find_supervisord(state_dir, NodeReport.read(state_dir).facts)
    info = supervisord.program() if supervisord.is_responding() else None
    return Path(info["logfile"]) if info and info["logfile"] else None


def _process_filter(worker: str | None) -> Callable[[str], bool]:
    """Return a filter for one process's records, including continuation lines (tracebacks)."""
    if worker is None:
        return lambda _: True
    process = ""

    def matches(line: str) -> bool:
        nonlocal process
        if record := _RECORD.match(line):
            process = record[1] or record[2]
        return process == worker

    return matches


def read_log(state_dir: StateDir) -> list[str]:
    """Return the log's last lines, including those that supervisord could not write."""
    path = log_path(state_dir)
    with _open(path) as file:
        return list(deque(_lines(file, _unwritten(state_dir, path)), _RECENT_LINES))


def _unwritten(state_dir: StateDir, path: Path) -> str:
    from swarmd.cli.supervisord import Supervisord  # noqa: PLC0415 - the parent imports this module

    return Supervisord(supervisord_socket(state_dir.root)).unwritten_log(path)


def _open(path: Path) -> TextIO:
    try:
        return path.open(encoding="utf-8", errors="replace")
    except FileNotFoundError:
        return io.StringIO()


def _lines(file: TextIO, unwritten: str) -> Iterator[str]:
    """Yield the lines of the file, and then those of the text that continues it."""
    file.seek(0)
    while _is_complete(line := file.readline(_MAX_LINE_CHARS)):
        yield line.removesuffix("\n")
    yield from (line + unwritten).splitlines()


def _is_complete(line: str) -> bool:
    return line.endswith("\n") or len(line) >= _MAX_LINE_CHARS


def _follow(path: Path) -> Iterator[str]:
    """Yield new lines indefinitely, reopening the file when it is rotated."""
    file = path.open(encoding="utf-8", errors="replace")
    file.seek(0, os.SEEK_END)
    partial = ""
    while True:
        chunk = file.readline(_MAX_LINE_CHARS)
        if _is_complete(partial + chunk):
            yield (partial + chunk).rstrip("\n")
            partial = ""
        elif chunk:
            partial += chunk
        elif _was_rotated(path, file.fileno()):
            file.close()
            file = path.open(encoding="utf-8", errors="replace")
        else:
            time.sleep(_POLL_SECONDS)


def _was_rotated(path: Path, descriptor: int) -> bool:
    try:
        return path.stat().st_ino != os.fstat(descriptor).st_ino
    except FileNotFoundError:
        return False
