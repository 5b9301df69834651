"""A client that sends overlapping requests to the published port of `crm` during a step."""

from collections.abc import Sequence

from tests.sequences import application
from tests.sequences.faults import Harm
from tests.sequences.host import Command
from tests.sequences.model import FRONTS, Replica, ViolationError, World
from tests.sequences.server import Server
from tests.sequences.steps import Step


class Client:
    def __init__(self, server: Server) -> None:
        self._server = server
        self._switch = server.host.directory / application.SENDING_FILE
        self._command: Command | None = None

    def begin(self, step: Step, worlds: Sequence[World]) -> None:
        """Start, unless the step may interrupt the web server: by a fault, a stop or a rename."""
        names = {front and front.name for front in map(_front, step.passes(worlds))}
        is_harmless = step.harm in (Harm.NONE, Harm.CLIENT) or step.fault.victim
        if is_harmless and len(names) == 1 and all(names):
            self._start()

    def end(self, worlds: Sequence[World]) -> None:
        """Expect a response from the current release, and no failure since `begin`."""
        server, fronts = self._server, list(map(_front, worlds))
        if not all(fronts):
            return
        is_strict = self._command is not None
        command = self._command or self._start()
        expected = {f"{front.name} {front.release}" for front in fronts}
        has_response = server.watch(
            server.timeout, lambda: command.output.rpartition("\n")[2] in expected
        )
        self._switch.unlink()
        self._command = None
        lines = server.finish(command).output.splitlines()
        if not has_response:
            raise ViolationError(f"the site does not serve its release\n{command}")
        if is_strict and (failures := [line for line in lines if not line.startswith(FRONTS)]):
            raise ViolationError("\n".join(["a request failed", *failures[:10]]))

    def _start(self) -> Command:
        self._switch.touch()
        self._command = self._server.host.start("sh client.sh")
        return self._command


def _front(world: World) -> Replica | None:
    return next((replica for replica in world.running() if replica.name in FRONTS), None)
