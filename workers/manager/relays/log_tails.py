"""Read the first or last output of tasks through the log broker."""

import contextlib
import math
import re
from collections.abc import AsyncGenerator, Callable, Iterable, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.programs_pb2 import OutputLine
from swarmd.common.concurrency import time_limit
from swarmd.common.text import strip_colors
from swarmd.errors import SwarmError

SubscribeLogs = Callable[
    [api.SubscribeLogsRequest, Any], AsyncGenerator[api.SubscribeLogsMessage, None]
]
_LINES: Final = 15  # Node.js prints its error above ten stack frames
CAUSE_LINES: Final = 50  # and can add the error's properties, or a native stack trace
_MAX_HEAD_LINES: Final = 1000  # the two streams arrive in no particular order
_MAX_LINE_CHARS: Final = 500
_ERROR: Final = re.compile(r"(npm error .*|[\w.$]*)(Error|Exception)\b|panic: |FATAL ERROR: ")
_TRAILER: Final = re.compile(r"\s|Node\.js v|\d+: 0x|Aborted|npm error |\[.*\] \[(INFO|ERROR)\] ")


async def read_tail(
    subscribe: SubscribeLogs, task_ids: Iterable[str], seconds: float, count: int = _LINES
) -> list[OutputLine]:
    """Return the last lines that are not blank, or those that arrived before an error."""
    request = api.SubscribeLogsRequest(
        selector=api.LogSelector(task_ids=task_ids),
        options=api.LogSubscriptionOptions(tail=-count - 1),
    )
    return (await _read(subscribe, request, seconds, math.inf))[-count:]


async def read_head(subscribe: SubscribeLogs, task_id: str, seconds: float) -> list[OutputLine]:
    """Return the first lines that are not blank."""
    request = api.SubscribeLogsRequest(selector=api.LogSelector(task_ids=[task_id]))
    return (await _read(subscribe, request, seconds, _MAX_HEAD_LINES))[:_LINES]


async def _read(
    subscribe: SubscribeLogs, request: api.SubscribeLogsRequest, seconds: float, limit: float
) -> list[OutputLine]:
    lines: list[OutputLine] = []
    with contextlib.suppress(SwarmError, TimeoutError):
        async with time_limit(seconds), contextlib.aclosing(subscribe(request, None)) as responses:
            async for response in responses:
                lines += (
                    OutputLine(at=times.seconds(message.timestamp), text=text[:_MAX_LINE_CHARS])
                    for message in response.messages
                    for text in strip_colors(message.data.decode(errors="replace")).splitlines()
                    if text.strip()
                )
                if len(lines) >= limit:
                    break
    return sorted(lines, key=lambda line: line.at)


def likely_cause(lines: Sequence[OutputLine]) -> str:
    """Return the last line, or the exception before it if it ends a stack trace or a shutdown."""
    texts = [line.text for line in reversed(lines)]
    if texts and _TRAILER.match(texts[0]):
        return next(filter(_ERROR.match, texts), texts[0]).strip()
    return "".join(texts[:1])
