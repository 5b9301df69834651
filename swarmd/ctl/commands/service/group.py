"""swarmctl service: what should run, and how."""

from typing import Final

import click

from swarmd.ctl.aliases import OF_PROCESS_MANAGERS, AliasedGroup, Late

_CHANGE: Final = "swarmd.ctl.commands.service.change"
_LIST: Final = "swarmd.ctl.commands.service.listing"
_COMMANDS: Final = {
    "create": Late(_CHANGE, "Create a service, and wait until its tasks run", "Change"),
    "update": Late(_CHANGE, "Update a service: only what a flag names is changed", "Change"),
    "scale": Late(_CHANGE, "Change how many replicas services have", "Change"),
    "restart": Late(_CHANGE, "Replace the tasks of services, a few at a time", "Change"),
    "run": Late(
        "swarmd.ctl.commands.service.run", "Run a job now, and wait until it has ended", "Change"
    ),
    "rollback": Late(_CHANGE, "Go back to a service's spec before its last update", "Change"),
    "resume": Late(
        "swarmd.ctl.commands.service.resume",
        "Start now what a breaker or a back-off holds",
        "Change",
    ),
    "remove": Late(_LIST, "Remove services, and stop their tasks", "Change"),
    "ls": Late(_LIST, "List services", "Look"),
    "ps": Late(_LIST, "List the tasks of services, and those before them", "Look"),
    "inspect": Late("swarmd.ctl.commands.service.inspection", "Inspect services", "Look"),
    "logs": Late(
        "swarmd.ctl.commands.service.logs", "Show what the tasks of services print", "Look"
    ),
}


@click.group(cls=AliasedGroup, late=_COMMANDS, elsewhere=OF_PROCESS_MANAGERS)
def service() -> None:
    """Service management"""
