"""Delete old revisions.

A service keeps its latest revisions, as many releases that worked, and those that a task runs. It
also keeps those that a revision of its stack refers to, which outlive the service.
"""

from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.revisions_pb2 import Revision, StackRevision
from swarmd.rules.releases import deployments, revisions
from swarmd.rules.replicas import releases
from swarmd.store import ReadTx, WriteTx, by
from workers.manager.common import cluster_settings
from workers.manager.common.history import records, service_history, stack_history

_MAX_CHANGES: Final = 500  # etcd limits a transaction. `delete_orphans` deletes the rest later.


def retained_specs(tx: ReadTx) -> Iterator[api.ServiceSpec]:
    """Yield every spec that a service has or can be rolled back to. Specs may repeat."""
    for service in tx.services.find():
        yield service.spec
        if service.HasField("previous_spec"):
            yield service.previous_spec
    for revision in tx.revisions.find():
        yield revision.spec


def has_worked(tx: ReadTx, revision: Revision) -> bool:
    """Return whether neither the revision nor its deployment is known to have failed."""
    return not (revision.failed or stack_history.fails_with_stack(tx, revision))


def select(tx: ReadTx, history: Sequence[Revision]) -> list[Revision]:
    """Return the revisions that an existing service retains, oldest first."""
    limit = cluster_settings.read(tx).revision_history_limit
    if len(history) <= limit:
        return list(history)
    newest_first = history[::-1]
    kept = {revision.number for revision in newest_first[:limit]}
    working = [item for item in history[:-1] if has_worked(tx, item)]
    if records.is_proved(tx, history[-1]):  # Until then, it may fail, and displaces no release.
        working.append(history[-1])
    pairs = ((item.number, revisions.digest(item.spec)) for item in working)
    kept.update(revisions.last_releases(pairs, limit))
    kept.update(item.number for item in history if stack_history.list_containing(tx, item))
    kept.add(next((item.number for item in newest_first[1:] if not item.failed), 0))
    current = tx.tasks.find(by.service(history[-1].service_id))
    # One task of each spec version is enough.
    running = {task.spec_version.index: task for task in current if tasks.is_running(task)}
    kept.update(releases.revision_of(task, history) for task in running.values())
    kept.update(item.number for item in history if records.is_recorded(tx, item))
    return [revision for revision in history if revision.number in kept]


def prune(tx: WriteTx, service_id: str) -> None:
    """Delete the revisions of a service that are no longer retained."""
    candidates = service_history.stored(tx, service_id)
    if tx.services.get(service_id) is not None:
        own = {revision.number for revision in select(tx, candidates)}
        candidates = [revision for revision in candidates if revision.number not in own]
    for revision in candidates:
        if len(tx.events) < _MAX_CHANGES and not stack_history.list_containing(tx, revision):
            tx.revisions.delete(revision.id)


def release(tx: WriteTx, deleted: Iterable[StackRevision]) -> None:
    """Delete the service revisions that only these revisions of a stack retained."""
    members = (member for revision in deleted for member in revision.members.values())
    for service_id in sorted({member.service_id for member in members}):
        prune(tx, service_id)


def delete_stack(tx: WriteTx, history_id: str) -> None:
    """Delete a stack's history, if it has one, and the revisions that only it retained."""
    stack = tx.stack_histories.get(history_id)
    if stack is not None:
        tx.stack_histories.delete(history_id)
        release(tx, stack.revisions)


def delete_orphans(tx: WriteTx, before: float) -> None:
    """Delete the history that a large or interrupted change has left behind.

    A stack without services is kept if it changed after `before`, because a deployment may have
    removed all its services before creating others.
    """
    in_use = {stack_history.stack_of(service.spec) for service in tx.services.find()}
    for stack in tx.stack_histories.find():
        if stack.name not in in_use and stack.meta.updated_at.seconds < before:
            delete_stack(tx, stack.id)
    # The specs that a deployment has staged have its ID.
    active = {item.id for item in tx.deployments.find() if deployments.is_active(item)}
    for service_id in sorted({revision.service_id for revision in tx.revisions.find()} - active):
        prune(tx, service_id)
