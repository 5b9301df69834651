"""Observe and signal the processes of a host, using only its /proc."""

import contextlib
import os
import re
import signal
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from tests.sequences.model import Replica


@dataclass(frozen=True)
class Process:
    path: str
    """Its directory in /proc, which differs between boots."""
    command: str
    leads_group: bool = field(compare=False)
    environment: Mapping[str, str] = field(compare=False)

    @property
    def replica(self) -> Replica:
        variables = self.environment
        return Replica(variables["NAME"], int(variables["SLOT"]), variables["RELEASE"])

    def is_alive(self) -> bool:
        return _command(self.path) == self.command

    def has_socket(self) -> bool:
        with contextlib.suppress(OSError):
            return any(file.is_socket() for file in Path(self.path, "fd").iterdir())
        return False

    def send(self, number: int) -> None:
        with contextlib.suppress(FileNotFoundError, ProcessLookupError):
            descriptor = os.open(self.path, os.O_RDONLY)
            try:
                signal.pidfd_send_signal(descriptor, number)
            finally:
                os.close(descriptor)


def scan(proc: Path, earlier: Iterable[Process]) -> set[Process]:
    """List the live processes. Only new ones are read in full, because this is polled."""
    known = {(process.path, process.command): process for process in earlier}
    processes = set()
    for pid in filter(str.isdigit, os.listdir(proc)):  # noqa: PTH208  Path objects are slow
        path = f"{proc}/{pid}"
        command = _command(path)
        if process := known.get((path, command)):
            processes.add(process)
        elif command and (text := _read(f"{path}/environ")) and (stat := _read(f"{path}/stat")):
            group = stat.rpartition(")")[2].split()[2]
            environment = dict(entry.partition("=")[::2] for entry in text.split("\0"))
            processes.add(Process(path, command, group == pid, environment))
    return processes


def matching(processes: Iterable[Process], pattern: str) -> set[Process]:
    search = re.compile(pattern).search
    return {process for process in processes if search(process.command)}


def _command(path: str) -> str:
    return _read(f"{path}/cmdline").rstrip("\0 ").replace("\0", " ")


def _read(path: str) -> str:
    try:
        descriptor = os.open(path, os.O_RDONLY)
        try:
            return os.read(descriptor, 1 << 14).decode(errors="replace")
        finally:
            os.close(descriptor)
    except OSError:  # The process has exited.
        return ""
