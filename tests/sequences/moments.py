"""The events in /proc at which a fault or a second command interrupts a command."""

import re
from collections.abc import Callable
from typing import Final

from tests.sequences import application, ledger
from tests.sequences.model import FRONTS
from tests.sequences.processes import Process
from tests.sequences.server import Server

AGENT: Final = r" workers\.agent$"


class Progress:
    """The changes since a step began."""

    def __init__(self, server: Server, line: str = "", target: str = "") -> None:
        self.server = server
        self.before = server.programs
        self.agents = server.find(AGENT)
        self.expected_alerts: set[str] = set()
        """The events or programs of which the step's fault must cause an alert."""
        self._line = line
        self._target = target
        self._started: set[Process] = set()
        self._entries = len(ledger.read(server.host.directory))

    def clients(self) -> set[Process]:
        return self.server.find(f"/{re.escape(self._line)}$")

    def started(self) -> set[Process]:
        """Return the target's new processes, including those that have ended since."""
        self._started |= {
            program
            for program in self.server.programs - self.before
            if not self._target or program.replica.belongs_to(self._target)
        }
        return self._started

    def has_begun_run(self, job: str = "") -> bool:
        """Return whether a job, by default the target, has a new entry in the ledger."""
        entries = ledger.read(self.server.host.directory)[self._entries :]
        return any(entry.job == (job or self._target) for entry in entries)

    def settled(self) -> set[Process]:
        """Return the programs that the command neither starts nor stops."""
        programs = self.before & self.server.programs
        if not self._line:
            return programs
        return {each for each in programs if not each.replica.belongs_to(self._target or "shop")}

    def has_replaced_front(self) -> bool:
        fronts = {each for each in self.server.programs if each.replica.name in FRONTS}
        return bool(fronts) and fronts.isdisjoint(self.before)

    def has_replaced_service(self) -> bool:
        remaining = {program.replica.name for program in self.before & self.server.programs}
        return any(
            program.replica.name not in {*remaining, "migrate"} for program in self.started()
        )


EARLY: Final = "connected"
"""The only moment at which the manager may not have stored the operation yet."""
DONE: Final = "done"
"""Just after the command has ended."""
SWITCHING: Final = "switching"
"""The web server of `crm` has only its new release."""
DURING_RUN: Final = ("migrating", "running")
MOMENTS: Final[dict[str, Callable[[Progress], object]]] = {
    EARLY: lambda progress: any(client.has_socket() for client in progress.clients()),
    "stopping": lambda progress: progress.server.find(application.STOPPING_CHILD),
    "exited": lambda progress: progress.before - progress.server.programs,
    "started": Progress.started,
    "migrating": lambda progress: any(map(progress.has_begun_run, ("migrate", "schema"))),
    "building": lambda progress: progress.server.find(application.BUILD),
    SWITCHING: Progress.has_replaced_front,
    "running": Progress.has_begun_run,
    "failed": lambda progress: progress.started() - progress.server.programs,
    "replaced": Progress.has_replaced_service,
    "launched": Progress.clients,
    "agent-started": lambda progress: progress.server.find(AGENT) - progress.agents,
    "agent-exited": lambda progress: progress.agents - progress.server.processes,
    DONE: lambda progress: False,
}
