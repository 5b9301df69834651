"""Read the last output of tasks through the log broker."""

import contextlib
import re
from collections.abc import AsyncIterator, Callable, Iterable, Sequence
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.programs_pb2 import OutputLine
from swarmd.concurrency import time_limit
from swarmd.errors import SwarmError
from swarmd.text import strip_colors

SubscribeLogs = Callable[[api.SubscribeLogsRequest, Any], AsyncIterator[api.SubscribeLogsMessage]]
_LINES: Final = 15  # Node.js prints its error above ten stack frames
_MAX_LINE_CHARS: Final = 500
_ERROR: Final = re.compile(r"[\w.$]*(Error|Exception)\b|panic: ")
_TRAILER: Final = re.compile(r"\s|Node\.js v|\[.*\] \[(INFO|ERROR)\] ")


async def read_tail(
    subscribe: SubscribeLogs, task_ids: Iterable[str], seconds: float
) -> list[OutputLine]:
    """Return the last lines that are not blank, or those that arrived before an error."""
    request = api.SubscribeLogsRequest(
        selector=api.LogSelector(task_ids=task_ids),
        options=api.LogSubscriptionOptions(tail=-_LINES - 1),
    )
    lines: list[OutputLine] = []
    with contextlib.suppress(SwarmError, TimeoutError):
        async with time_limit(seconds):
            async for response in subscribe(request, None):
                lines += (
                    OutputLine(at=times.seconds(message.timestamp), text=text[:_MAX_LINE_CHARS])
                    for message in response.messages
                    for text in strip_colors(message.data.decode(errors="replace")).splitlines()
                    if text.strip()
                )
    return sorted(lines, key=lambda line: line.at)[-_LINES:]


def likely_cause(lines: Sequence[OutputLine]) -> str:
    """Return the last line, or the exception before it if it ends a stack trace or a shutdown."""
    texts = [line.text for line in reversed(lines)]
    if texts and _TRAILER.match(texts[0]):
        return next(filter(_ERROR.match, texts), texts[0]).strip()
    return "".join(texts[:1])
