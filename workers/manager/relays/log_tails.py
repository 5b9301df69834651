"""Read the first or last output of tasks through the log broker."""

import contextlib
import math
import re
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Sequence
from itertools import chain
from typing import Any, Final

from google.protobuf.message import DecodeError

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.programs_pb2 import OutputLine
from swarmd.common.clock import Clock
from swarmd.common.concurrency import time_limit
from swarmd.errors import SwarmError
from swarmd.rules.runtime import log_blocks
from swarmd.rules.runtime.log_blocks import Passage
from swarmd.rules.runtime.log_order import ReplicaTails

SubscribeLogs = Callable[
    [api.SubscribeLogsRequest, Any], AsyncGenerator[api.SubscribeLogsMessage, None]
]
_LINES: Final = 15  # Node.js prints its error above ten stack frames
CAUSE_LINES: Final = 50  # and can add the error's properties, or a native stack trace
_ERROR: Final = re.compile(r"(npm error .*|[\w.$]*)(Error|Exception)\b|panic: |FATAL ERROR: ")
_TRAILER: Final = re.compile(r"\s|Node\.js v|\d+: 0x|Aborted|npm error |\[.*\] \[(INFO|ERROR)\] ")


async def read_tail(
    subscribe: SubscribeLogs, task_id: str, seconds: float, count: int = _LINES
) -> list[OutputLine]:
    """Return a task's last lines that are not blank, or those that arrived before an error."""
    return _to_output(await _read(subscribe, [task_id], -count - 1, seconds))[-count:]


async def read_latest(
    subscribe: SubscribeLogs, selected: Collection[api.Task], seconds: float, clock: Clock
) -> list[OutputLine]:
    """Like `read_tail`, for several tasks."""
    tails = ReplicaTails(_LINES, selected, clock.now)
    tails.add(await _read(subscribe, [task.id for task in selected], -_LINES - 1, seconds))
    return _to_output(tails.drain())[-_LINES:]


async def read_head(subscribe: SubscribeLogs, task_id: str, seconds: float) -> list[OutputLine]:
    """Return the first lines that are not blank."""
    return _to_output(await _read(subscribe, [task_id], 0, seconds, _LINES))[:_LINES]


async def _read(
    subscribe: SubscribeLogs,
    task_ids: Iterable[str],
    tail: int,
    seconds: float,
    limit: float = math.inf,
) -> list[Passage]:
    """Return a passage for each line or fragment, cut to the length that is shown."""
    request = api.SubscribeLogsRequest(
        selector=api.LogSelector(task_ids=task_ids), options=api.LogSubscriptionOptions(tail=tail)
    )
    log_blocks.accept(request.options)
    lines: list[Passage] = []
    with contextlib.suppress(SwarmError, TimeoutError, DecodeError):
        async with time_limit(seconds), contextlib.aclosing(subscribe(request, None)) as responses:
            async for response in responses:
                for passage in chain.from_iterable(map(log_blocks.unpack, response.messages)):
                    shown = passage.excerpts()
                    lines += (passage._replace(data=f"{text}\n".encode()) for text in shown)
                if len(lines) >= limit:
                    break
    return lines


def _to_output(lines: Iterable[Passage]) -> list[OutputLine]:
    return [OutputLine(at=line.nanos / times.NANOS, text=line.data[:-1].decode()) for line in lines]


def likely_cause(lines: Sequence[OutputLine]) -> str:
    """Return the last line, or the exception before it if it ends a stack trace or a shutdown."""
    texts = [line.text for line in reversed(lines)]
    if texts and _TRAILER.match(texts[0]):
        return next(filter(_ERROR.match, texts), texts[0]).strip()
    return "".join(texts[:1])
