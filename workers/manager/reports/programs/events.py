"""List what happened to services, from the journal and the history of revisions."""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.journal_pb2 import JournalEntry
from swarmd.api.protos.programs_pb2 import ProgramEvent
from swarmd.api.protos.revisions_pb2 import Revision, StackRevision
from swarmd.rules.display import errors
from swarmd.rules.releases.rollbacks import ROLLBACKS
from swarmd.store import ReadTx, by
from workers.manager.common.history import stack_history
from workers.manager.control.access import audit
from workers.manager.reports.journal.entries import Category

_COMMANDS: Final = ("exec", "copy", audit.REQUESTED)
_LOOP_SECONDS: Final = 600.0  # failures that are further apart get their own rows


class Row(NamedTuple):
    event: ProgramEvent
    category: Category

    @property
    def is_exit(self) -> bool:
        """Whether the event ended a run, other than by the success of a job."""
        what = self.event.entry.what
        return what == "exited" or (self.category is Category.FAILURE and what != "unhealthy")


def read(
    tx: ReadTx, service: api.Service, replica: api.Task | None = None, since: float = 0.0
) -> list[Row]:
    """Return the events of a service, oldest first, with one row for each series of equal ones."""
    rows: list[Row] = []
    for entry, category in sorted(_entries(tx, service), key=lambda item: _time(item[0])):
        listed = [item for item in entry.tasks if replica is None or _is_same(item, replica)]
        if _time(entry) < since or (entry.tasks and not listed):
            continue
        count = len(listed) if replica else entry.task_count
        subject = _name(tx, service, listed)
        event = ProgramEvent(entry=entry, count=count or 1, first_at=_time(entry), subject=subject)
        event.entry.why = errors.describe(entry.why)
        del event.entry.tasks[:]
        event.entry.tasks.extend(listed[-1:])
        if rows and _continues(rows[-1], event.entry):
            previous = rows.pop().event
            event.count, event.first_at = event.count + previous.count, previous.first_at
            event.subject = subject if previous.subject == subject else entry.service_name
        rows.append(Row(event, category))
    return rows


def newest(rows: Sequence[Row], limit: int) -> list[Row]:
    """Return the last rows, oldest first. Up to half of them are reserved for failures."""
    ordered = sorted(rows, key=lambda row: _time(row.event.entry))
    indexes = range(len(ordered))[::-1]
    failed = [index for index in indexes if ordered[index].category is Category.FAILURE]
    kept = list(dict.fromkeys((*failed[: limit // 2], *indexes)))[:limit]
    return [ordered[index] for index in sorted(kept)]


def release_name(tx: ReadTx, revision: Revision) -> str:
    """Return "revision 2", and add the stack's number for it if that differs."""
    stack, name = stack_history.stack_of(revision.spec), revision.spec.annotations.name
    history = tx.stack_histories.get(stack_history.history_id(stack))
    member = StackRevision.Member(service_id=revision.service_id, revision=revision.number)
    for item in history.revisions if history else ():
        if name in item.changes and item.members.get(name) == member:
            suffix = f" ({item.number} of {stack})" if item.number != revision.number else ""
            return f"revision {revision.number}{suffix}"
    return f"revision {revision.number}"


def _entries(tx: ReadTx, service: api.Service) -> Iterator[tuple[JournalEntry, Category]]:
    def stored(owner_id: str) -> Iterable[JournalEntry]:
        return (entry for page in tx.journal.find(by.owner(owner_id)) for entry in page.entries)

    for category in Category:
        yield from ((entry, category) for entry in stored(category.owner_id(service.id)))
    yield from ((entry, Category.CHANGE) for entry in stored(service.id) if entry.what in _COMMANDS)
    for revision in stack_history.read_service(tx, service):
        yield _describe_revision(tx, revision), Category.CHANGE


def _describe_revision(tx: ReadTx, revision: Revision) -> JournalEntry:
    note, text = revision.note, release_name(tx, revision)
    if note.origin.author:
        text += f" by {note.origin.author}"
    if revision.failed:
        text += ", which failed"
    return JournalEntry(
        at=note.time,
        what="rolled back" if note.cause in ROLLBACKS else "deployed",
        why=f"{text}: {', '.join(revision.changes)}" if revision.changes else text,
        service_id=revision.service_id,
        service_name=revision.spec.annotations.name,
    )


def _time(entry: JournalEntry) -> float:
    return times.seconds(entry.at)


def _is_same(listed: JournalEntry.Task, task: api.Task) -> bool:
    return (listed.slot or listed.node_id) == (task.slot or task.node_id)


def _name(tx: ReadTx, service: api.Service, listed: Sequence[JournalEntry.Task]) -> str:
    name = service.spec.annotations.name
    if len(listed) != 1 or services.is_replicated_job(service):
        return name
    hostname = (tx.nodes.get(listed[0].node_id) or api.Node()).description.hostname
    return f"{name}.{listed[0].slot or hostname or listed[0].node_id}"


def _continues(row: Row, entry: JournalEntry) -> bool:
    last = row.event.entry
    is_close = row.category is Category.ROUTINE or _time(entry) - _time(last) < _LOOP_SECONDS
    return is_close and (last.what, last.why) == (entry.what, entry.why)
