"""swarmctl service: what should run, and how."""

from typing import Final

import click

from swarmd.ctl.click_extensions import PROCESS_MANAGER_COMMANDS, AliasedGroup, LazyCommand

_CHANGE: Final = "swarmd.ctl.commands.service.change"
_LIST: Final = "swarmd.ctl.commands.service.listing"
_COMMANDS: Final = {
    "create": LazyCommand(_CHANGE, "Create a service, and wait until its tasks run", "Change"),
    "update": LazyCommand(_CHANGE, "Update a service: only what a flag names is changed", "Change"),
    "scale": LazyCommand(_CHANGE, "Change how many replicas services have", "Change"),
    "restart": LazyCommand(_CHANGE, "Replace the tasks of services, a few at a time", "Change"),
    "run": LazyCommand(
        "swarmd.ctl.commands.service.run", "Run a job now, and wait until it has ended", "Change"
    ),
    "rollback": LazyCommand(
        _CHANGE, "Go back to a service's spec before its last update", "Change"
    ),
    "resume": LazyCommand(
        "swarmd.ctl.commands.service.resume",
        "Start now what a breaker or a back-off holds",
        "Change",
    ),
    "remove": LazyCommand(_LIST, "Remove services, and stop their tasks", "Change"),
    "ls": LazyCommand(_LIST, "List services", "Look"),
    "ps": LazyCommand(_LIST, "List the tasks of services, and those before them", "Look"),
    "inspect": LazyCommand("swarmd.ctl.commands.service.inspection", "Inspect services", "Look"),
    "logs": LazyCommand(
        "swarmd.ctl.commands.service.logs", "Show what the tasks of services print", "Look"
    ),
}


@click.group(cls=AliasedGroup, late=_COMMANDS, elsewhere=PROCESS_MANAGER_COMMANDS)
def service() -> None:
    """Service management"""
