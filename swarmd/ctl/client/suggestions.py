"""Suggest a stack's service, or a stack command, if a service is not found."""

import contextlib
from collections.abc import Mapping
from typing import Any, Final

import click
from grpc import aio

from swarmd.errors import NotFoundError, SwarmError
from swarmd.rpc.lists import read_list
from swarmd.rules.labels import STACK

_STACK_COMMANDS: Final = {
    "history": "swarmctl stack history",
    "logs": "swarmd logs",
    "ps": "swarmctl stack ps",
    "remove": "swarmd rm",
    "restart": "swarmd restart",
    "rollback": "swarmd rollback",
    "start": "swarmd start",
    "stop": "swarmd stop",
}
"""The command that does for a stack what each `swarmctl service` command does for a service."""


async def describe_error(pages: Any, error: SwarmError) -> str:
    """Return the error's message, followed by a suggestion if there is one."""
    if isinstance(error, NotFoundError) and "service" in error.kind.split():
        with contextlib.suppress(aio.AioRpcError):
            services = await read_list(pages, "service", {"labels": {STACK: ""}})
            annotations = (service.spec.annotations for service in services)
            stacks = {item.name: item.labels[STACK] for item in annotations}
            command = click.get_current_context().command.name or ""
            if hint := suggest(error.object_id, stacks, command):
                return f"{error}: {hint}"
    return str(error)


def suggest(typed: str, stacks: Mapping[str, str], command: str) -> str:
    """Return a hint for a name, or "". `stacks` maps the name of each service to its stack."""
    name, dot, replica = typed.lower().replace(":", "_").partition(".")  # as in GROUP:PROGRAM
    hints = [
        f"for the whole stack, run `{_STACK_COMMANDS[command]} {stack}`"
        if command in _STACK_COMMANDS
        else f"list the stack's services with `swarmctl stack services {stack}`"
        for stack in sorted(set(stacks.values()))
        if not dot and name.removesuffix("*") in (stack.lower(), f"{stack.lower()}_")
    ]
    candidates = [
        f"{service}{dot}{replica}"
        for service, stack in sorted(stacks.items())
        if service.lower() == f"{stack.lower()}_{name}"
        or (":" in typed and service.lower() == name)
    ]
    if candidates:
        hints.append(f"did you mean {' or '.join(candidates)}?")
    return "; ".join(hints)
