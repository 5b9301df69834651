"""The `swarmctl service` command group."""

from typing import Final

import click

from swarmd.ctl.command_line.click_extensions import AliasedGroup, LazyCommand

_PACKAGE: Final = "swarmd.ctl.commands.service"
_CHANGE: Final = f"{_PACKAGE}.change"
_LISTING: Final = f"{_PACKAGE}.listing"
_RELEASES: Final = f"{_PACKAGE}.releases"
_STOPPING: Final = f"{_PACKAGE}.stopping"
_LIFECYCLE: Final = "Lifecycle"
_MONITORING: Final = "Monitoring"
_COMMANDS: Final = {
    "create": LazyCommand(_CHANGE, "Create a service and wait for its tasks to start", _LIFECYCLE),
    "update": LazyCommand(_CHANGE, "Update a service", _LIFECYCLE),
    "scale": LazyCommand(_CHANGE, "Set the number of replicas of services", _LIFECYCLE),
    "stop": LazyCommand(_STOPPING, "Stop services without removing them", _LIFECYCLE),
    "start": LazyCommand(_STOPPING, "Start stopped services", _LIFECYCLE),
    "restart": LazyCommand(
        f"{_PACKAGE}.restart", "Perform a rolling restart of services or replicas", _LIFECYCLE
    ),
    "reload": LazyCommand(
        f"{_PACKAGE}.signals", "Reload services or replicas without restarting them", _LIFECYCLE
    ),
    "signal": LazyCommand(
        f"{_PACKAGE}.signals", "Send a signal to services or replicas", _LIFECYCLE
    ),
    "run": LazyCommand(f"{_PACKAGE}.run", "Run a job now and wait for it to finish", _LIFECYCLE),
    "rollback": LazyCommand(
        _CHANGE, "Roll back a service to its previous configuration", _LIFECYCLE
    ),
    "rebalance": LazyCommand(
        f"{_PACKAGE}.rebalance", "Spread the tasks of services evenly over the nodes", _LIFECYCLE
    ),
    "promote": LazyCommand(
        _RELEASES, "Continue a canary update with the remaining replicas", _LIFECYCLE
    ),
    "resume": LazyCommand(
        f"{_PACKAGE}.resume", "Start tasks that wait for a restart delay", _LIFECYCLE
    ),
    "remove": LazyCommand(_LISTING, "Remove services and stop their tasks", _LIFECYCLE),
    "ls": LazyCommand(_LISTING, "List services", _MONITORING),
    "ps": LazyCommand(_LISTING, "List the current and previous tasks of services", _MONITORING),
    "history": LazyCommand(_RELEASES, "List the revisions of a service", _MONITORING),
    "inspect": LazyCommand(f"{_PACKAGE}.inspection", "Show the details of services", _MONITORING),
    "logs": LazyCommand(f"{_PACKAGE}.logs", "Show the logs of services or tasks", _MONITORING),
}


@click.group(
    cls=AliasedGroup, lazy_commands=_COMMANDS, suggestions={"delete": "swarmctl service rm"}
)
def service() -> None:
    """Manage services"""
