"""Shell completion for object names, which are fetched from the manager."""

import contextlib
from collections.abc import Callable
from typing import Any

import click
from click.shell_completion import CompletionItem

from swarmd.ctl.client.connection import connect, start_relay
from swarmd.ctl.client.resolve import display_name, list_all
from swarmd.ctl.settings import Settings, current_settings
from swarmd.errors import SwarmError

_TIMEOUT_SECONDS = 2.0
Completer = Callable[[click.Context, click.Parameter, str], list[CompletionItem]]


def complete_names(kind: str, suffix: str = "") -> Completer:
    """Return a `shell_complete` callback for objects of `kind`; `suffix` follows each name."""

    def complete(ctx: click.Context, _: click.Parameter, prefix: str) -> list[CompletionItem]:
        import asyncio  # noqa: PLC0415 - deferred for startup time

        from grpc import aio  # noqa: PLC0415

        names: list[str] = []
        # Errors cannot be displayed during completion, so offer no names instead.
        with contextlib.suppress(SwarmError, click.ClickException, aio.AioRpcError, TimeoutError):
            names = asyncio.run(_fetch_names(current_settings(ctx), kind))
        return [CompletionItem(name + suffix) for name in sorted(names) if name.startswith(prefix)]

    return complete


def complete_files(
    _ctx: click.Context, _param: click.Parameter, prefix: str
) -> list[CompletionItem]:
    """Complete file names for a parameter whose type is not `click.Path`."""
    return [CompletionItem(prefix, type="file")]


def name_arguments(kind: str, suffix: str = "") -> dict[str, Any]:
    """Return the `click.argument` keywords for one or more object names."""
    return {"nargs": -1, "required": True, "shell_complete": complete_names(kind, suffix)}


async def _fetch_names(settings: Settings, kind: str) -> list[str]:
    from swarmd.common.concurrency import time_limit  # noqa: PLC0415

    with start_relay(settings, _TIMEOUT_SECONDS) as relay:
        async with time_limit(_TIMEOUT_SECONDS), connect(settings, relay) as control:
            return [display_name(obj) for obj in await list_all(control, kind)]
