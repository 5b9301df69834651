"""The log of a service, as `swarmd logs --follow --tail` reads it.

Each stream begins with the last lines, which replace those on the page. A page that reconnects
therefore has no gap and no repeat, and needs no position.
"""

import contextlib
import time
from collections import Counter
from collections.abc import AsyncGenerator, Iterator, Sequence
from itertools import islice
from typing import Any, Final

from swarmd import api
from swarmd.api import times
from swarmd.common.text import strip_colors
from swarmd.rpc.log_streams import in_order
from swarmd.rules.runtime import log_blocks
from swarmd.rules.runtime.log_blocks import Origin, Passage
from swarmd.rules.runtime.log_order import ReplicaTails
from workers.web.cluster import Cluster
from workers.web.dashboard.views import View

MAX_LINES: Final = 2000
_MAX_TOTAL_LINES: Final = 100_000  # that the nodes send for all replicas together
_MIN_TAIL_LINES: Final = 10
_MAX_CACHED_TASKS: Final = 200_000


async def stream_logs(cluster: Cluster, service_id: str) -> AsyncGenerator[View, None]:
    """Yield batches of lines. `shortened` is set once any earlier line is missing."""
    known = await cluster.list("task", service_ids=[service_id])
    replicas = len({task.slot or task.node_id for task in known})
    count = min(MAX_LINES, max(_MIN_TAIL_LINES, _MAX_TOTAL_LINES // max(1, replicas)))
    tail = count + 1  # The extra line shows that there are more.
    options = api.LogSubscriptionOptions(follow=True, tail=-1 - tail)
    log_blocks.accept(options)
    selector = api.LogSelector(service_ids=[service_id])
    started_at, backlog = time.time_ns(), Counter[object]()
    slots = {task.id: task.slot for task in known}
    stream: Any = cluster.logs.SubscribeLogs(
        api.SubscribeLogsRequest(selector=selector, options=options)
    )
    batches = in_order(stream, follow=True, tails=ReplicaTails(tail, known, time.time))
    try:
        yield {"limit": MAX_LINES, "lines": [], "shortened": False}
        async with contextlib.aclosing(batches):
            async for passages in batches:
                lines = []
                for passage, text in islice(_newest_first(passages), MAX_LINES + 1):
                    slot = await _find_slot(cluster, slots, passage.origin)
                    if passage.nanos < started_at:
                        backlog[slot or passage.origin.node_id] += 1
                    lines.append(_line_view(passage, slot, text))
                if lines:
                    is_shortened = max(backlog.values(), default=0) > count
                    yield {"limit": MAX_LINES, "lines": lines[::-1], "shortened": is_shortened}
    finally:
        stream.cancel()


def _newest_first(passages: Sequence[Passage]) -> Iterator[tuple[Passage, bytes]]:
    for passage in reversed(passages):
        for line in reversed(list(passage.lines())):
            yield passage, line


async def _find_slot(cluster: Cluster, slots: dict[str, int], origin: Origin) -> int:
    if origin.removed_slot is not None:
        return origin.removed_slot
    if origin.task_id not in slots:
        if len(slots) > _MAX_CACHED_TASKS:
            slots.clear()
        task = await cluster.get("task", origin.task_id)
        slots[origin.task_id] = task.slot if task else 0
    return slots[origin.task_id]


def _line_view(passage: Passage, slot: int, line: bytes) -> View:
    return {
        "at": passage.nanos / times.NANOS,
        "task": passage.origin.task_id,
        "slot": slot,
        "node": passage.origin.node_id,
        "text": strip_colors(line.decode(errors="replace")).rstrip("\r\n"),
    }
