"""Record changes of services in the transaction that makes them."""

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from typing import Final

from swarmd import api
from swarmd.api import services, times
from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote, StackHistory, StackRevision
from swarmd.rules import supervisor_programs
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import dependencies, stopping
from swarmd.rules.releases import canaries, commits, revisions
from swarmd.store import ReadTx, WriteTx, by
from swarmd.store.transaction import MAX_BYTES
from workers.manager.common.history import (
    retention,
    service_history,
    sources,
    stack_history,
    verdict,
)
from workers.manager.common.placement import affinity, exclusive

_MAX_STACK_BYTES: Final = 256 << 10
_MAX_SERVICE_BYTES: Final = MAX_BYTES - 2 * _MAX_STACK_BYTES
_MAX_SUMMARY_CHARS: Final = 200
ROLLBACKS: Final = frozenset(
    {RevisionNote.ROLLBACK, RevisionNote.AUTOMATIC_ROLLBACK, RevisionNote.STACK_ROLLBACK}
)


@dataclass(slots=True)
class _Batch:
    """The stack histories that have yet to be stored, and the services to prune afterwards."""

    stacks: dict[str, StackHistory] = field(default_factory=dict)
    service_ids: list[str] = field(default_factory=list)

    def read(
        self, tx: WriteTx, name: str, note: RevisionNote, ignored_id: str = ""
    ) -> StackHistory:
        if name in self.stacks:
            return self.stacks[name]
        stored = tx.stack_histories.get(stack_history.history_id(name))
        is_own = stored and stored.revisions and stored.revisions[-1].note.origin == note.origin
        if (
            stored
            and is_own
            and tx.deployments.get(note.origin.client)
            and note.cause not in ROLLBACKS
        ):
            # The deployment's first transaction has compared the history with the services.
            self.stacks[name] = tx.stack_histories.copy(stored.id)
        else:
            self.stacks[name] = stack_history.read(tx, name, ignored_id=ignored_id)
        return self.stacks[name]


_open_batch: Final = ContextVar[_Batch | None]("history batch", default=None)


@contextmanager
def batch(tx: WriteTx) -> Iterator[_Batch]:
    """Store each stack's history once, when the outermost block ends.

    Reading and storing a history takes time in proportion to the size of its stack.
    """
    if (current := _open_batch.get()) is not None:
        yield current
        return
    token = _open_batch.set(current := _Batch())
    try:
        yield current
    finally:
        _open_batch.reset(token)
    for stack in current.stacks.values():
        stack_history.mark_repetition(tx, stack)
        sources.complete(tx, stack)
        store_stack(tx, stack)
    for service_id in current.service_ids:
        retention.prune(tx, service_id)


def record_creation(tx: WriteTx, service: api.Service, note: RevisionNote) -> None:
    """Add a stored service to its stack's history. Only needed if `note` is not a deployment."""
    name = stack_history.stack_of(service.spec)
    if name:
        member = StackRevision.Member(service_id=service.id, revision=1)
        with batch(tx) as pending:
            stack = pending.read(tx, name, note, ignored_id=service.id)
            stack_history.add_change(stack, service.spec.annotations.name, member, "added", note)
            _remember_rejected(stack, service.spec, b"", note)


def record_update(tx: WriteTx, old: api.Service, new: api.Service, note: RevisionNote) -> None:
    """Record a revision if `new` is one. Call this before storing `new`, which it modifies."""
    if revisions.is_same(old.spec, new.spec):
        return
    new.ClearField("origin")
    # An update must not fail because its history does not fit into the transaction.
    size = new.ByteSize() + old.spec.ByteSize() + new.spec.ByteSize()
    if size > _MAX_SERVICE_BYTES:
        return
    with batch(tx) as pending:
        _add_revision(tx, pending, old, new, note)


def _add_revision(
    tx: WriteTx, pending: _Batch, old: api.Service, new: api.Service, note: RevisionNote
) -> None:
    names = {stack_history.stack_of(old.spec), stack_history.stack_of(new.spec)} - {""}
    stacks = [pending.read(tx, name, note) for name in sorted(names)]
    for stack in stacks if canaries.is_healthy(old) else ():
        for start in stack_history.canary_starts(stack, [old]):
            start.outcome = start.outcome or StackRevision.INTERRUPTED  # rather than FAILED
    history = _store_current(tx, old, note, new.spec)
    revision = service_history.following(history[-1], new, note)
    if note.cause in ROLLBACKS and not (note.cause == RevisionNote.ROLLBACK and note.restored):
        same = (item.number for item in reversed(history) if revisions.is_same(item.spec, new.spec))
        revision.note.restored = next(same, 0)
    if note.cause == RevisionNote.STACK_ROLLBACK:
        revision.undoes_failure = stack_history.fails_with_stack(tx, history[-1])
    tx.revisions.create(revision)
    member = StackRevision.Member(service_id=new.id, revision=revision.number)
    summary = ", ".join(revision.changes)[:_MAX_SUMMARY_CHARS]
    for stack in stacks:
        if stack.name == stack_history.stack_of(new.spec):
            stack_history.add_change(stack, new.spec.annotations.name, member, summary, note)
            commit = sources.after_change(history, revision)
            commits.assign(stack.revisions[-1], new.spec.annotations.name, commit)
        else:
            stack_history.add_change(stack, new.spec.annotations.name, None, "removed", note)
        _remember_rejected(stack, new.spec, revisions.digest(old.spec), note)
    pending.service_ids.append(new.id)


def record_undone(tx: WriteTx, service: api.Service, note: RevisionNote) -> None:
    """Give a rollback that has restored only a replica count its revision."""
    history = service_history.read(tx, service)
    if history[-1].note.origin != note.origin:
        if tx.revisions.get(history[-1].id) is None:
            tx.revisions.create(history[-1])
        tx.revisions.create(service_history.following(history[-1], service, note))
        retention.prune(tx, service.id)


def record_scale(tx: WriteTx, service: api.Service, before: int, note: RevisionNote) -> None:
    """Record that a file or a rollback has changed the replica count of a stored service."""
    name, key = stack_history.stack_of(service.spec), service.spec.annotations.name
    if not name or before == service.deployed_scale.replicas:
        return
    number = service_history.read(tx, service)[-1].number
    member = StackRevision.Member(service_id=service.id, revision=number)
    with batch(tx) as pending:
        stack = pending.read(tx, name, note)
        last = stack.revisions[-1]
        if last.note.origin == note.origin and key in last.changes:
            last.changes[key] += ", replicas"
        else:
            stack_history.add_change(stack, key, member, "replicas", note)
        stack.revisions[-1].replicas_before[key] = before
        _remember_rejected(stack, service.spec, revisions.digest(service.spec), note)


def record_removal(tx: WriteTx, service: api.Service, note: RevisionNote) -> None:
    """Delete a service, keeping the revisions that its stack can return to."""
    name = stack_history.stack_of(service.spec)
    with batch(tx) as pending:
        if (
            name
            and not note.origin.deploys_stack
            and len(stack_history.list_services(tx, name)) == 1
        ):
            pending.stacks.pop(name, None)
            retention.delete_stack(tx, stack_history.history_id(name))
        elif name:
            stack = pending.read(tx, name, note)
            _store_current(tx, service, note)
            _remember_state(tx, stack, service, note)
            stack_history.add_change(stack, service.spec.annotations.name, None, "removed", note)
            _remember_rejected(stack, service.spec, revisions.digest(service.spec), note)
        tx.services.delete(service.id)
        pending.service_ids.append(service.id)


def _store_current(
    tx: WriteTx, service: api.Service, note: RevisionNote, successor: api.ServiceSpec | None = None
) -> list[Revision]:
    """Store the revision that a change replaces with its outcome, and return all revisions."""
    history = service_history.read(tx, service)
    current = history[-1]
    if tx.revisions.get(current.id) is None:
        tx.revisions.create(current)
    is_undone = note.cause == RevisionNote.AUTOMATIC_ROLLBACK
    failed = is_undone or verdict.is_bad(tx, service, times.seconds(note.time), successor)
    completed, commit = _has_completed(tx, service), stack_history.current_commit(tx, current)
    if failed or completed or commit.id:
        history[-1] = tx.revisions.copy(current.id)
        history[-1].MergeFrom(Revision(failed=failed, completed=completed))
        if commit.id:
            history[-1].commit.CopyFrom(commit)
        tx.revisions.update(history[-1])
    return history


def _has_completed(tx: ReadTx, service: api.Service) -> bool:
    if runs.is_scheduled(service) or stopping.is_off(service.spec):
        return False
    own = tx.tasks.find(by.service(service.id))
    return dependencies.is_met(dependencies.Condition.COMPLETED, service, own)


def _remember_rejected(
    stack: StackHistory, spec: api.ServiceSpec, replaced: bytes, note: RevisionNote
) -> None:
    """Keep a boot from applying the file of a program again, after a rollback has undone it."""
    name = spec.annotations.name
    if note.cause not in ROLLBACKS:
        stack.rejected.pop(name, None)
    elif supervisor_programs.identify(spec.annotations) and name not in stack.rejected:
        stack.rejected[name] = replaced


def _remember_state(
    tx: ReadTx, stack: StackHistory, service: api.Service, note: RevisionNote
) -> None:
    is_stopped = stopping.is_stopped(service.spec) and not service.deployed_scale.held
    state = StackHistory.RemovedService(
        pins={affinity.slot_of(pin): pin.node_id for pin in tx.pins.find(by.service(service.id))},
        replicas=stopping.started(service.spec).replicated.replicas,
        stopped=is_stopped or service_history.is_manual_run_over(tx, service),
        had_schedule=service.runs.had_schedule,
    )
    is_one_off = services.is_job(service) and not exclusive.awaiting(tx, service)
    is_undone = note.cause in ROLLBACKS and is_one_off and dependencies.skips_rollbacks(service)
    if is_undone and _has_completed(tx, service):
        state.completed = revisions.digest(service.spec)
    stack.removed[service.spec.annotations.name].CopyFrom(state)


def store_stack(tx: WriteTx, stack: StackHistory) -> None:
    """Store a stack's history, and delete the service revisions that it no longer retains."""
    stack_history.mark_failures(tx, stack)
    stack_history.trim(tx, stack)
    while stack.ByteSize() > _MAX_STACK_BYTES and stack.revisions:
        stack_history.drop_least_needed(stack)
    for name in list(stack.removed):
        if not any(name in revision.members for revision in stack.revisions):
            del stack.removed[name]
    old = tx.stack_histories.get(stack.id)
    if old is None:
        tx.stack_histories.create(stack)
        return
    tx.stack_histories.update(stack)
    numbers = {revision.number for revision in stack.revisions}
    retention.release(tx, [item for item in old.revisions if item.number not in numbers])
