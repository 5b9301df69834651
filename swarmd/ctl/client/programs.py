"""Resolve the names of programs for the daily commands that use gRPC."""

from swarmd.api import services
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_named
from swarmd.errors import UnknownNameError
from swarmd.rules.program_names import Match, Names, name_of


async def read_names(control: Control) -> Names:
    return Names(await list_all(control, "service"))


async def find(control: Control, name: str, *, accepts_all: bool = False) -> Match | None:
    """Return the program, with a name that Docker's commands accept, or None if it may be an ID.

    As in those commands, a service takes precedence over a stack with the same name.
    """
    if service := (await list_named(control, "service", [name] if name else [])).get(name):
        return Match(name, [service])
    try:
        known = await read_names(control)
        match = known.resolve_any(name) if accepts_all else known.resolve(name)
    except UnknownNameError:
        return None
    if match.replica and services.is_per_node(match.services[0]):
        for node in await list_all(control, "node"):
            if node.description.hostname == match.replica:
                return match._replace(name=f"{name_of(match.services[0])}.{node.id}")
    return match
