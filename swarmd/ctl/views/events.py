"""Fetch and print the events of `explain`, or the trace of the manager's decisions."""

import time
from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, Self

import click

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.journal_pb2 import ListJournalRequest, ListJournalResponse
from swarmd.api.protos.programs_pb2 import ListEventsRequest
from swarmd.ctl.client.connection import Control
from swarmd.ctl.logs.times import parse_time
from swarmd.ctl.output.render import show_table
from swarmd.ctl.views import explanations
from swarmd.rules.display import journal, words

_DEFAULT_ROWS: Final = 20
_MAX_ROWS: Final = 1000


class Period(NamedTuple):
    """The values of --since and --last."""

    since: float
    rows: int

    @classmethod
    def parse(cls, since: str | None, last: int | None) -> Self:
        if last is None:
            last = _MAX_ROWS if since else _DEFAULT_ROWS
        start = times.seconds(parse_time(since, time.time(), "--since")) if since else 0.0
        return cls(start, max(1, last))


async def show(
    control: Control, service_ids: Iterable[str], period: Period, task_id: str = "", stack: str = ""
) -> None:
    """Print the events of services."""
    request = ListEventsRequest(
        service_ids=service_ids, task_id=task_id, since=period.since, limit=period.rows
    )
    response = await control.programs.ListEvents(request)
    rows = [
        (
            words.clock(times.seconds(event.entry.at)),
            event.entry.what,
            event.subject.removeprefix(f"{stack}_"),
            words.event_details(event, times.seconds(event.entry.at)),
        )
        for event in response.events
    ]
    _show_rows(("time", "event", "name", "details"), rows, response.omitted)


async def show_for_node(control: Control, node: api.Node, period: Period) -> None:
    trace = await fetch_trace(control, "node", node.id, period._replace(rows=_MAX_ROWS))
    rows = [
        (words.clock(times.seconds(entry.at)), journal.display_event(entry), entry.why)
        for entry in trace.entries
        if not entry.task_count
    ]
    _show_rows(("time", "event", "details"), rows[-period.rows :], len(rows) - period.rows)


def _show_rows(titles: Sequence[str], rows: Sequence[Sequence[str]], omitted: int) -> None:
    click.echo()
    if omitted > 0:
        click.echo(f"{words.counted(omitted, 'older row')} not shown: use --since or --last")
    if rows:
        show_table(titles, rows)
    else:
        click.echo("No events in this period")


async def fetch_trace(
    control: Control, kind: str, object_id: str, period: Period
) -> ListJournalResponse:
    request = ListJournalRequest(limit=period.rows)
    setattr(request, f"{kind}_id", object_id)
    response = await control.journal.ListJournal(request)
    entries = [entry for entry in response.entries if times.seconds(entry.at) >= period.since]
    return ListJournalResponse(entries=entries, more=response.more)


def show_trace(trace: ListJournalResponse, nodes: explanations.NodeNames) -> None:
    if trace.entries:
        click.echo("\nDecisions (most recent only):" if trace.more else "\nDecisions:")
        show_table(
            ("time", "event", "object", "reason"), explanations.journal_rows(trace.entries, nodes)
        )
