"""Shell completion of names: what the manager knows that begins like that; nothing without one."""

import contextlib
from collections.abc import Callable
from typing import Any

import click
from click.shell_completion import CompletionItem

from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.settings import Settings
from swarmd.errors import SwarmError

_SECONDS = 2.0
Completer = Callable[[click.Context, click.Parameter, str], list[CompletionItem]]


def complete_names(kind: str, end: str = "") -> Completer:
    """For `shell_complete` of an argument that names objects of that kind; `end` follows a name."""

    def complete(ctx: click.Context, _: click.Parameter, begun: str) -> list[CompletionItem]:
        import asyncio  # noqa: PLC0415  options are completed without these

        from grpc import aio  # noqa: PLC0415

        names: list[str] = []
        settings = _settings(ctx)
        # A shell has no place to show an error: it shows no names.
        with contextlib.suppress(SwarmError, aio.AioRpcError, TimeoutError):
            names = asyncio.run(_names(settings, kind))
        return [CompletionItem(name + end) for name in sorted(names) if name.startswith(begun)]

    return complete


def complete_files(
    _ctx: click.Context, _param: click.Parameter, begun: str
) -> list[CompletionItem]:
    """For `shell_complete` of an option that names files and is no click.Path."""
    return [CompletionItem(begun, type="file")]


def name_arguments(kind: str, end: str = "") -> dict[str, Any]:
    """Of an argument that names one or more objects."""
    return {"nargs": -1, "required": True, "shell_complete": complete_names(kind, end)}


def _settings(ctx: click.Context) -> Settings:
    """Those before the command: while a line is completed, no command has read them yet."""
    socket = ctx.find_root().params.get("socket")
    return Settings(socket=str(socket).removeprefix("unix:")) if socket else Settings()


async def _names(settings: Settings, kind: str) -> list[str]:
    from swarmd.clock import time_limit  # noqa: PLC0415
    from swarmd.rpc.control_socket import dial_control  # noqa: PLC0415

    async with time_limit(_SECONDS), await dial_control(settings.socket) as channel:
        return [display_name(one) for one in await list_all(Control(channel, settings), kind)]
