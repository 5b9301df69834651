"""Follow the move of a data directory, and print its progress."""

import asyncio
import time
from collections.abc import Callable
from typing import Final

import click
from grpc import aio

from swarmd.api.protos.data_pb2 import DataMove, GetDataMoveRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.reconnection import wait_for_manager
from swarmd.ctl.output.render import format_size
from swarmd.errors import FailedPreconditionError
from swarmd.rules.runtime import replica_data

_POLL_SECONDS: Final = 0.1
_PROGRESS_SECONDS: Final = 5.0


async def follow(
    control: Control, replica: str, started: DataMove, show: Callable[[str], None] = click.echo
) -> DataMove:
    """Return the move once it has ended."""
    current, shown, shown_at = started, DataMove.NONE, 0.0
    while current.state in replica_data.ACTIVE:
        is_due = shown == DataMove.COPYING and time.monotonic() - shown_at > _PROGRESS_SECONDS
        if current.state != shown or is_due:
            show(_describe_step(replica, current))
            shown, shown_at = current.state, time.monotonic()
        await asyncio.sleep(_POLL_SECONDS)
        try:
            current = await control.data.GetDataMove(GetDataMoveRequest(replica=replica))
        except aio.AioRpcError as error:
            await wait_for_manager(control, error)
        if current.id != started.id:
            raise FailedPreconditionError(
                f"another client has moved {replica} since: run `swarmctl data ls`"
            )
    return current


def _describe_step(replica: str, current: DataMove) -> str:
    source, target = current.source.hostname, current.target.hostname
    copied = format_size(min(current.copied_bytes, current.total_bytes))
    return {
        DataMove.CHECKING: f"Checking {target}",
        DataMove.STOPPING: f"Stopping {replica} on {source}",
        DataMove.COPYING: f"Copying and verifying: {copied} of {format_size(current.total_bytes)}",
        DataMove.STARTING: f"Starting {replica} on {target}",
    }[current.state]


def describe_failure(replica: str, result: DataMove) -> str:
    source, cause = result.source.hostname, result.error or "the move was cancelled"
    if not result.switched_at:
        return f"{replica} {f'stays on {source}' if source else 'was not moved'}: {cause}"
    undo = f"; to return: swarmctl data move --no-copy --allow-stale {replica} {source}"
    return f"{replica} was moved, but {cause}{undo if result.mode == DataMove.COPY else ''}"
