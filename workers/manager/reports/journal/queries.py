"""Journal queries by service, node or task. Results are ordered oldest first."""

from collections.abc import Iterable, Sequence

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.journal_pb2 import JournalEntry, JournalPage
from swarmd.store import ReadTx, by
from workers.manager.reports.journal.entries import has_events


def service_entries(tx: ReadTx, service_id: str) -> list[JournalEntry]:
    """Return the entries of a service, even if it was removed."""
    return sort_entries(tx.journal.find(by.owner(service_id)))


def node_entries(tx: ReadTx, node_id: str) -> list[JournalEntry]:
    """Return the entries about a node and its tasks."""
    entries = sort_entries(tx.journal.find(by.any_of(by.owner(node_id), by.node(node_id))))
    return [entry for entry in entries if involves_node(entry, node_id)]


def involves_node(entry: JournalEntry, node_id: str) -> bool:
    return entry.node_id == node_id or any(task.node_id == node_id for task in entry.tasks)


def task_entries(
    entries: Sequence[JournalEntry], task_id: str, task: api.Task | None
) -> list[JournalEntry]:
    """Return the entries about a task, its predecessors and its successors.

    `entries` are the sorted entries of its service. The result also includes those written since
    the task was created that concern the whole service or too many tasks to list.
    """
    lineage = _find_lineage(entries, task_id)
    since = 0.0 if task is None else times.seconds(task.meta.created_at)
    return [entry for entry in entries if _concerns(entry, lineage, task, since)]


def sort_entries(pages: Iterable[JournalPage]) -> list[JournalEntry]:
    entries = [entry for page in pages if not has_events(page) for entry in page.entries]
    return sorted(entries, key=lambda entry: (entry.at.seconds, entry.at.nanos))


def _find_lineage(entries: Sequence[JournalEntry], task_id: str) -> set[str]:
    """Return the IDs of the task and of all its predecessors and successors."""
    lineage = {task_id}
    for entry in reversed(entries):
        lineage.update(task.id for task in entry.tasks if task.successor_id in lineage)
    for entry in entries:
        lineage.update(task.successor_id for task in entry.tasks if task.id in lineage)
    return lineage - {""}


def _concerns(entry: JournalEntry, lineage: set[str], task: api.Task | None, since: float) -> bool:
    if any(listed.id in lineage or listed.successor_id in lineage for listed in entry.tasks):
        return True
    if task is None or times.seconds(entry.at) < since:
        return False
    if not entry.task_count:
        return True
    is_truncated = entry.task_count > len(entry.tasks)
    return is_truncated and entry.node_id in ("", task.node_id)
