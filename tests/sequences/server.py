"""A host with the application. Whenever it waits, it checks the rules that must always hold."""

import threading
import time
from collections import Counter
from collections.abc import Callable
from typing import Final

from tests.sequences import application, ledger
from tests.sequences.host import Command, Host
from tests.sequences.model import CRM, FRONTS, RENAMED, Replica, ViolationError, describe
from tests.sequences.processes import Process, matching, scan

_POLL_SECONDS: Final = 0.1
LOOP_CRASHES: Final = 3


class CancelledError(BaseException):
    """The run was interrupted."""


class Server:
    def __init__(self, host: Host, timeout: float, cancelled: threading.Event) -> None:
        self.host = host
        self.timeout = timeout
        self.processes: set[Process] = set()
        self.programs: set[Process] = set()
        self.seen: set[Replica] = set()
        """Every replica that has run, with each of its releases."""
        self.kills: Counter[str] = Counter()
        """How often a fault has killed each program."""
        self._cancelled = cancelled

    def may_loop(self, name: str) -> bool:
        """Return whether the faults may have given a program a crash loop, which takes minutes."""
        return self.kills[name] >= LOOP_CRASHES

    def find(self, pattern: str) -> set[Process]:
        return matching(self.processes, pattern)

    def observe(self) -> None:
        processes = scan(self.host.root / "proc", self.processes)
        if processes != self.processes:
            self.processes = processes
            # A fork of the shell has the same command.
            self.programs = {each for each in self.find(application.PROGRAM) if each.leads_group}
            self.seen.update(program.replica for program in self.programs)
            self._check_overlap()
            self._check_schema()

    def watch(self, seconds: float, until: Callable[[], object] = lambda: False) -> bool:
        """Observe the processes, and return whether the condition became true in time."""
        deadline = time.monotonic() + seconds
        while True:
            self.observe()
            if until():
                return True
            if time.monotonic() > deadline:
                return False
            if self._cancelled.wait(_POLL_SECONDS):
                raise CancelledError

    def finish(self, command: Command) -> Command:
        if not self.watch(self.timeout, lambda: command.status is not None):
            raise ViolationError(f"a command hangs\n{command}")
        if "Traceback" in command.output:
            raise ViolationError(f"a command crashed\n{command}")
        self.observe()
        return command

    def run(self, line: str) -> Command:
        return self.finish(self.host.start(line))

    def succeed(self, line: str) -> Command:
        if (command := self.run(line)).status:
            raise ViolationError(f"a command failed\n{command}")
        return command

    def _check_overlap(self) -> None:
        """Allow two copies only of the web servers, which are start-first. A scan is not atomic."""
        replicas = [program.replica for program in self.programs if program.is_alive()]
        slots = [(name, slot) for name, slot, _ in replicas if name not in ("web", *FRONTS)]
        names = {replica.name for replica in replicas}
        if len(slots) != len(set(slots)) or any(RENAMED.get(name) in names for name in names):
            raise ViolationError(f"two copies at once\n{describe(replicas)}")

    def _check_schema(self) -> None:
        entries = ledger.read(self.host.directory)
        completed = [each.release for each in entries if (each.job, each.status) == ("migrate", 0)]
        for program in self.programs:
            if program.environment.get("SCHEMA") not in (None, *completed):
                raise ViolationError(f"started before its migration\n{describe([program.replica])}")
        migrated = {each.release for each in entries if (each.job, each.status) == ("schema", 0)}
        runs = [Replica(each.job, 1, each.release) for each in entries if each.job != "schema"]
        for replica in (*runs, *(program.replica for program in self.programs)):
            if replica.name in CRM and replica.release not in migrated:
                raise ViolationError(f"started before its migration\n{describe([replica])}")
