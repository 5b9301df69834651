"""The rules for rollbacks. They compare processes, and need no model of the history."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

from tests.sequences.faults import Harm
from tests.sequences.host import Command
from tests.sequences.model import Replica, ViolationError, World, describe
from tests.sequences.processes import Process
from tests.sequences.server import Server
from tests.sequences.steps import Step

_UNDONE: Final = re.compile(r"is\s+back\s+at\s+revision|was\s+rolled\s+back")


class Rollbacks:
    def __init__(self, server: Server) -> None:
        self._server = server
        self._has_stopped_services = False
        self._canaries: set[str] = set()
        self._released: set[str] = set()

    def remember(self, worlds: Sequence[World]) -> None:
        services = [service for world in worlds for service in world.select("shop").values()]
        self._has_stopped_services = any(item.is_stopped or item.stopped_slots for item in services)
        self._canaries.update(service.canary for service in services if service.canary)
        self._released.update(service.release for service in services)

    def check(self, step: Step, before: set[Process], command: Command) -> None:
        """Judge a command that has just ended. Every program in `before` was healthy."""
        server, after = self._server, self._server.programs
        is_undone = command.status and _UNDONE.search(command.output)
        # A replica of the failed release may still be stopping.
        if is_undone and not server.watch(server.timeout, lambda: not self._moved(before)):
            rule = "an operation was rolled back, but a healthy service has another release"
            raise ViolationError(f"{rule}\n{describe(self._moved(before))}\n{command}")
        # What a stopped service runs next shows only in a later step, where the model checks it.
        is_visible = step.harm is Harm.NONE and not self._has_stopped_services
        is_visible &= not command.line.endswith((" books", " crm"))  # It may restore only jobs.
        if is_visible and "Rolled back" in command.output and _runs(before) == _runs(after):
            raise ViolationError(f"a rollback has changed nothing\n{command}")

    def read(self, target: str) -> dict[str, object]:
        """Return the release and the replica count that a rollback has given a service."""
        replicas = [each.replica for each in self._server.programs if each.replica.name == target]
        releases = {replica.release for replica in replicas}
        if len(releases) != 1 or releases <= self._canaries - self._released:
            raise ViolationError(f"a rollback has chosen a wrong release\n{describe(replicas)}")
        return {"release": releases.pop(), "replicas": len(replicas)}

    def _moved(self, before: set[Process]) -> list[Replica]:
        healthy = {(each.replica.name, each.replica.release) for each in before}
        replicas = (each.replica for each in self._server.programs)
        names = {name for name, _ in healthy}
        return [
            each
            for each in replicas
            if each.name in names and (each.name, each.release) not in healthy
        ]


def _runs(programs: Iterable[Process]) -> set[tuple[str, str, str | None]]:
    return {
        (each.replica.name, each.replica.release, each.environment.get("TOKEN"))
        for each in programs
    }
