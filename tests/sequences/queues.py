"""The rules for commands that meet a deployment of `crm`, which is held until all have arrived."""

import re
from collections.abc import Sequence
from typing import Final

from tests.sequences import shapes
from tests.sequences.host import Command
from tests.sequences.model import FRONTS, ViolationError
from tests.sequences.moments import SWITCHING
from tests.sequences.server import Server
from tests.sequences.steps import Call, Step

_WAITING: Final = re.compile(r"(?i)\bwaiting\b")
_REPLACED: Final = re.compile(r"replaced|rollback")


def find_revision(server: Server) -> str:
    """Return the number of the current revision."""
    history = server.succeed("swarmctl stack history crm")
    return max(re.findall(r"(?m)^\d+", history.output), key=int)


def await_arrival(server: Server, step: Step, call: Call, command: Command) -> None:
    """Wait until a command waits. If only a worker holds the deployment, a rollback must act."""

    def is_back() -> bool:
        releases = {each.replica.release for each in server.programs if each.replica.name in FRONTS}
        return releases == {call.args.shape["schema"]}

    def has_arrived() -> bool:
        return command.status is not None or bool(_WAITING.search(command.output))

    if step.moment == SWITCHING and _ends_deployment(call):
        if not server.watch(server.timeout, is_back):
            raise ViolationError(f"a rollback waits for a deployment\n{command}")
    elif not server.watch(server.timeout, has_arrived):
        raise ViolationError(f"a command waits in silence\n{command}")


def check(step: Step, commands: Sequence[Command]) -> None:
    first, *replaced, _ = commands
    for command in replaced:
        if command.status != 1 or not _REPLACED.search(command.output):
            raise ViolationError(f"a replaced deployment does not report it\n{command}")
    last = step.calls[-1]
    must_fail = _ends_deployment(last) or bool(step.calls[0].operation.defect)
    if last.args.shape and first.status != int(must_fail):  # A removal may end it or not.
        raise ViolationError(f"the running deployment has a wrong exit status\n{first}")


def _ends_deployment(call: Call) -> bool:
    return call.operation.effect is shapes.roll_back_to
