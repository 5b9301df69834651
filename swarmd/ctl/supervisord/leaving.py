"""Give the programs back to supervisord when swarmd is removed. This needs no manager."""

import contextlib
from dataclasses import replace
from typing import NamedTuple

from swarmd.api import tasks
from swarmd.ctl.supervisord import move, unit
from swarmd.ctl.supervisord.settings import EndpointSettings
from swarmd.errors import SwarmError
from swarmd.state.stack_gates import Gate, Phase
from swarmd.state.state_dir import StateDir
from swarmd.state.task_file import read_tasks


class Moved(NamedTuple):
    """A stack that has replaced a supervisord."""

    settings: EndpointSettings
    is_running: bool


def find(state_dir: StateDir) -> list[Moved]:
    """Return the stacks whose endpoint is assigned to this node. Call this before it stops."""
    assigned = []
    with contextlib.suppress(SwarmError):
        assigned = sorted(filter(tasks.is_wanted, read_tasks(state_dir)), key=tasks.created)
    found = {}
    for task in assigned:
        settings = EndpointSettings.of_container(task.spec.container)
        if settings and settings.predecessor:
            gate = Gate.find(state_dir, settings.stack)
            is_waiting = gate.has_unit and gate.phase is Phase.NEW
            is_stopped = is_waiting or gate.phase in (Phase.STOPPING, Phase.STOPPED)
            found[settings.stack] = Moved(settings, not is_stopped)
    return list(found.values())


def restore(moved: Moved, state_dir: StateDir) -> str:
    """Undo a move once the node has stopped, and describe the result. Raise SwarmError."""
    settings, old = moved.settings, moved.settings.predecessor
    assert old is not None
    with contextlib.suppress(OSError):  # the state stays, and swarmd may be installed again
        Gate.find(state_dir, settings.stack).close()
    if not moved.is_running:
        if old.has_system_unit:
            unit.give_back(old)
        return f"the stack {settings.stack} was stopped, so {old.title} was not started"
    if settings.password_variables and not old.unit:
        raise SwarmError(f"it needs {', '.join(settings.password_variables)}")
    move.start_old(replace(old, environment=settings.variables), settings)
    return f"{old.title} runs the programs of {settings.file} again"
