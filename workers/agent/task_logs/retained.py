"""Read the logs of removed tasks for a subscription."""

import asyncio
from collections.abc import Sequence
from functools import partial
from typing import Final

from swarmd import api
from swarmd.common.clock import Clock
from swarmd.rules.runtime import task_logs
from swarmd.rules.runtime.log_blocks import Origin
from workers.agent.executors.supervisor import output
from workers.agent.task_logs.archive import LogArchive
from workers.agent.task_logs.merge import Messages, Source
from workers.agent.task_logs.retention import Entry

_ROUNDING_SECONDS: Final = 0.001


class RetainedLogs:
    """A reader of this node's archive."""

    def __init__(self, archive: LogArchive, node_id: str, clock: Clock) -> None:
        self.archive = archive
        self.node_id = node_id
        self._clock = clock

    async def sources(
        self, entries: Sequence[Entry], options: api.LogSubscriptionOptions
    ) -> list[Source]:
        """Return a source for each entry that may have requested lines.

        For `tail`, the removed tasks of a slot count as one task. Otherwise the output would grow
        with the number of restarts.
        """
        since, until = task_logs.time_range(options)
        tails = [
            (entry, options.tail)
            for entry in entries
            if entry.first_line_ms / 1000 <= until
            and entry.removed_ms / 1000 + _ROUNDING_SECONDS >= since
        ]
        if options.tail < 0 and tails:
            tails = await asyncio.to_thread(
                self._split_tail, [entry for entry, _ in tails], options
            )
        return [
            Source(entry.first_line_ms / 1000, partial(self.read, entry, options, tail))
            for entry, tail in tails
        ]

    def read(self, entry: Entry, options: api.LogSubscriptionOptions, tail: int) -> Messages:
        """Yield the lines of one removed task."""
        own = api.LogSubscriptionOptions()
        own.CopyFrom(options)
        own.tail, own.follow = tail, False
        slot = task_logs.SLOT_ATTRIBUTE, str(entry.slot)
        origin = Origin(entry.service_id, self.node_id, entry.task_id, (slot,))
        return output.read(self.archive.path(entry), origin, own, self._clock)

    def _split_tail(
        self, entries: Sequence[Entry], options: api.LogSubscriptionOptions
    ) -> list[tuple[Entry, int]]:
        """Distribute each slot's tail over its newest entries, without opening the others."""
        remaining: dict[tuple[str, int], int] = {}
        tails = []
        # History is not removed in the order in which it was written.
        for entry in sorted(entries, key=lambda entry: entry.first_line_ms, reverse=True):
            slot = entry.service_id, entry.slot
            limit = remaining.setdefault(slot, -options.tail - 1)
            if limit and (lines := output.count_lines(self.archive.path(entry), options, limit)):
                remaining[slot] -= lines
                tails.append((entry, -lines - 1))
        return tails
