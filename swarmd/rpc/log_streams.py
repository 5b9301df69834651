"""Receive the output of several tasks in time order."""

import time
from collections.abc import AsyncGenerator, AsyncIterable
from typing import Final

from swarmd import api
from swarmd.rules.runtime import log_blocks
from swarmd.rules.runtime.log_blocks import Passage
from swarmd.rules.runtime.log_order import LogSorter, ReplicaTails

_BACKLOG_PAUSE_SECONDS: Final = 0.2
_MAX_BACKLOG_SECONDS: Final = 1.0


async def in_order(
    responses: AsyncIterable[api.SubscribeLogsMessage],
    *,
    follow: bool,
    tails: ReplicaTails | None = None,
) -> AsyncGenerator[list[Passage], None]:
    """Yield the passages in sorted batches. An error is raised after all received ones.

    With `follow`, each response is sorted on its own, except for the backlog: those before the
    first pause. `tails` selects the lines of the backlog.
    """
    from swarmd.common.concurrency import OwnedTasks, wait_any  # noqa: PLC0415 - asyncio is slow to import

    sorter, stream, owned = LogSorter(), aiter(responses), OwnedTasks()
    buffer = tails or sorter
    deadline = 0.0
    while True:
        receiving = owned.start(anext(stream, None))
        try:
            if follow and deadline:
                pause = min(_BACKLOG_PAUSE_SECONDS, deadline - time.monotonic())
                if pause <= 0 or not await wait_any([receiving], pause):
                    deadline = time.monotonic()
                    yield buffer.drain()
                    buffer = sorter
            response = await receiving
        except Exception:
            yield buffer.drain()
            raise
        finally:
            await owned.close()
        if response is None:
            yield buffer.drain()
            return
        deadline = deadline or time.monotonic() + _MAX_BACKLOG_SECONDS
        yield buffer.add([item for block in response.messages for item in log_blocks.unpack(block)])
