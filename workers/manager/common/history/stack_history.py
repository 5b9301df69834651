"""Read and extend the revisions of a stack.

A stack is not an API object: Docker clients deploy it one service at a time. Consecutive changes by
one client or deployment therefore form one revision. Services that were created since the history
was last stored are added to it when it is read.
"""

import hashlib
from collections.abc import Iterable, Sequence
from itertools import pairwise
from typing import Final

from swarmd import api
from swarmd.api import times
from swarmd.api.protos.revisions_pb2 import (
    Commit,
    Revision,
    RevisionNote,
    StackHistory,
    StackRevision,
)
from swarmd.rules import labels, supervisor_programs
from swarmd.rules.jobs import runs
from swarmd.rules.releases import canaries, commits, revisions
from swarmd.store import ReadTx
from workers.manager.common import cluster_settings
from workers.manager.common.history import service_history, verdict

MAX_GAP_SECONDS: Final = 60.0
"""The longest pause within one revision, for clients that may be making unrelated changes."""
_MAX_BATCH_GAP_SECONDS: Final = 3_600.0  # an update waits for each group to stop
_ID_LENGTH: Final = 25
_ATTEMPT_REVISIONS: Final = 2  # a failure and its rollback
DEPLOYMENTS: Final = frozenset({RevisionNote.CREATE, RevisionNote.UPDATE})
SERVICE_ROLLBACKS: Final = frozenset({RevisionNote.ROLLBACK, RevisionNote.AUTOMATIC_ROLLBACK})


def stack_of(spec: api.ServiceSpec) -> str:
    """Return the name of the service's stack, or "" if it has none."""
    return spec.annotations.labels.get(labels.STACK, "")


def history_id(name: str) -> str:
    """Return the ID of a stack's history. The name is a label value, so it can be any text."""
    return hashlib.sha256(name.encode()).hexdigest()[:_ID_LENGTH]


def list_services(tx: ReadTx, name: str) -> list[api.Service]:
    return [service for service in tx.services.find() if stack_of(service.spec) == name]


def read(tx: ReadTx, name: str, *, ignored_id: str = "") -> StackHistory:
    """Return a mutable history whose last revision has the stack's current services."""
    history = StackHistory(id=history_id(name), name=name)
    if (stored := tx.stack_histories.get(history.id)) is not None:
        history.CopyFrom(stored)
    known = history.revisions[-1].members if history.revisions else {}
    known_ids = {member.service_id: key for key, member in known.items()}
    current = {service.id: service for service in list_services(tx, name)}
    for service_id in sorted(known_ids.keys() - current.keys()):
        note = RevisionNote(time=history.meta.updated_at)
        add_change(history, known_ids[service_id], None, "removed", note)
    added = [
        (service, service_history.read(tx, service)[-1])
        for service in current.values()
        if service.id not in known_ids and service.id != ignored_id
    ]
    added.sort(key=lambda pair: (bool(pair[1].note.cause), times.seconds(pair[1].note.time)))
    for service, revision in added:
        member = StackRevision.Member(service_id=service.id, revision=revision.number)
        add_change(history, service.spec.annotations.name, member, "added", revision.note)
    trim(tx, history)
    return history


def add_change(
    history: StackHistory,
    service_name: str,
    member: StackRevision.Member | None,
    summary: str,
    note: RevisionNote,
) -> None:
    """Add the change of one service to the history. `member` is None if it was removed."""
    last = history.revisions[-1] if history.revisions else StackRevision()
    if last.number and _continues(last, service_name, note):
        last.note.time.CopyFrom(note.time)
        if last.number > 1 and note.cause == RevisionNote.UPDATE:  # It has not only added services.
            last.note.cause = note.cause
        if note.origin.batch:  # The earlier operations of the batch may have succeeded.
            last.note.origin.CopyFrom(note.origin)
            last.outcome = last.outcome if has_failed(last) else StackRevision.UNKNOWN
    else:
        last = _add_revision(history, last, note)
        if note.cause != RevisionNote.STACK_ROLLBACK:
            last.note.ClearField("restored")  # it is the number of a service's revision
    last.changes[service_name] = summary
    is_new = service_name not in last.members
    if member is not None:
        last.members[service_name].CopyFrom(member)
    elif not is_new:
        del last.members[service_name]
    if is_new or member is None:
        commits.assign(last, service_name, Commit())


def _add_revision(history: StackHistory, last: StackRevision, note: RevisionNote) -> StackRevision:
    return history.revisions.add(
        number=last.number + 1,
        members=last.members,
        note=note,
        commit=last.commit if last.commit.id else None,
        other_commits=last.other_commits,
    )


def add_recovery(history: StackHistory, note: RevisionNote) -> None:
    """Add a revision with the services of the last one, which failed but works now."""
    last = history.revisions[-1]
    changes = dict.fromkeys(last.changes, f"as in revision {last.number}")
    _add_revision(history, last, note).changes.update(changes)


def trim(tx: ReadTx, history: StackHistory) -> None:
    """Delete the revisions that are neither among the last ones nor the last working releases."""
    limit = cluster_settings.read(tx).revision_history_limit
    kept = _releases(history, limit) | _rollback_targets(history)
    for revision in history.revisions[:-limit]:
        if revision.number not in kept:
            _delete(history, revision.number)


def drop_least_needed(history: StackHistory) -> None:
    """Delete one revision: the oldest failure or repetition, or else the oldest release."""
    targets, releases = _rollback_targets(history), _releases(history, len(history.revisions))
    # A rollback reads the last failure, to find the revision before it.
    releases.update(item.number for item in history.revisions[-_ATTEMPT_REVISIONS:])
    earlier = [item.number for item in history.revisions[:-1] or history.revisions]
    _delete(history, min(earlier, key=lambda number: (number in targets, number in releases)))


def _releases(history: StackHistory, limit: int) -> set[int]:
    """The current revision may still fail, so it displaces no release until it has succeeded."""
    working = [item for item in history.revisions[:-1] if not has_failed(item)]
    working += (item for item in history.revisions[-1:] if item.outcome == StackRevision.SUCCEEDED)
    return revisions.last_releases(map(release_of, working), limit)


def release_of(revision: StackRevision) -> tuple[int, int]:
    """Return the number of a revision, and that of the first revision with its specs."""
    return revision.number, revision.repeats or revision.number


def _rollback_targets(history: StackHistory) -> set[int]:
    earlier = history.revisions[:-1]
    succeeded = [item for item in earlier if item.outcome == StackRevision.SUCCEEDED]
    return {item.number for item in (*succeeded[-1:], last_working(earlier)) if item}


def _delete(history: StackHistory, number: int) -> None:
    index = [item.number for item in history.revisions].index(number)
    for following in history.revisions[index + 1 : index + 2] if index else ():
        following.replicas_before.update(history.revisions[index].replicas_before)
    del history.revisions[index]


def mark_repetition(tx: ReadTx, history: StackHistory) -> None:
    """Record which working revision the last one repeats, if it is a rollback."""
    *earlier, last = history.revisions
    if last.note.cause in (*SERVICE_ROLLBACKS, RevisionNote.STACK_ROLLBACK):
        # Revisions that differ only in their replica counts have the same specs.
        earlier.sort(key=lambda item: (item.number != last.note.restored, -item.number))
        same = (item for item in earlier if not has_failed(item) and _is_same(tx, item, last))
        last.repeats = next((item.repeats or item.number for item in same), 0)


def _is_same(tx: ReadTx, first: StackRevision, second: StackRevision) -> bool:
    if set(first.members) != set(second.members):
        return False
    changed = (name for name, member in first.members.items() if member != second.members[name])
    pairs = ((find_member(tx, first, name), find_member(tx, second, name)) for name in changed)
    return all(old and new and revisions.is_same(old.spec, new.spec) for old, new in pairs)


def find_member(tx: ReadTx, revision: StackRevision, name: str) -> Revision | None:
    """Return the revision that a service has in a revision of its stack, if it is retained."""
    member = revision.members.get(name)
    return member and service_history.find(tx, member.service_id, member.revision)


def list_containing(tx: ReadTx, revision: Revision) -> list[StackRevision]:
    """Return the stored revisions of a service's stack that have this revision of it."""
    stack = tx.stack_histories.get(history_id(stack_of(revision.spec))) or StackHistory()
    member = StackRevision.Member(service_id=revision.service_id, revision=revision.number)
    name = revision.spec.annotations.name
    return [item for item in stack.revisions if item.members.get(name) == member]


def fails_with_stack(tx: ReadTx, revision: Revision) -> bool:
    """Return whether a service's revision was only ever part of failed revisions of its stack."""
    following = tx.revisions.get(f"{revision.service_id}-{revision.number + 1}") or Revision()
    return following.undoes_failure or set(map(has_failed, list_containing(tx, revision))) == {True}


def mark_failures(tx: ReadTx, history: StackHistory, current: Iterable[Revision] = ()) -> None:
    """Derive failures from the stored verdicts of services, and from their `current` bad revisions.

    A revision fails if every service that it changed is bad. One without an outcome also fails with
    any bad service that affects the whole stack.
    """
    pending = {revision.id: revision for revision in current}
    for revision in (item for item in history.revisions if not has_failed(item)):
        changed = revision.changes.keys() & revision.members.keys()
        has_succeeded = revision.outcome == StackRevision.SUCCEEDED
        bad = {}
        for name in changed if has_succeeded else revision.members:
            key = f"{revision.members[name].service_id}-{revision.members[name].revision}"
            item = pending.get(key) or tx.revisions.get(key)
            if item and (key in pending or item.failed):
                bad[name] = item.spec
        is_down = any(_affects_stack(bad[name], is_changed=name in changed) for name in bad)
        if (changed and changed <= bad.keys()) or (is_down and not has_succeeded):
            revision.outcome = StackRevision.FAILED


def _affects_stack(spec: api.ServiceSpec, *, is_changed: bool) -> bool:
    """No deployment waits for a scheduled job. Supervisor's programs change one by one."""
    is_program = supervisor_programs.identify(spec.annotations) is not None
    return not runs.is_scheduled(api.Service(spec=spec)) and (is_changed or not is_program)


def read_with_failures(tx: ReadTx, name: str, now: float) -> StackHistory:
    """Read the history, including the failures of current services, which are not stored yet."""
    history = read(tx, name)
    bad = (service for service in list_services(tx, name) if verdict.is_bad(tx, service, now))
    mark_failures(tx, history, (service_history.read(tx, service)[-1] for service in bad))
    return history


def read_service(tx: ReadTx, service: api.Service) -> list[Revision]:
    """Return a service's revisions. Those that failed with their stack are marked as failed too.

    Another service may have caused the failure, but this one cannot be assumed to work without it.
    """
    history = service_history.read(tx, service)
    for index, (revision, following) in enumerate(pairwise(list(history))):
        if following.note.cause == RevisionNote.STACK_ROLLBACK and fails_with_stack(tx, revision):
            history[index] = Revision(failed=True)
            history[index].MergeFrom(revision)
    if (commit := current_commit(tx, current := history[-1])).id:
        history[-1] = Revision(commit=commit)
        history[-1].MergeFrom(current)
    return history


def current_commit(tx: ReadTx, current: Revision) -> Commit:
    """Return the commit of a service's current revision. It is empty if there is none."""
    stack = tx.stack_histories.get(history_id(stack_of(current.spec))) or StackHistory()
    name = current.spec.annotations.name
    member = StackRevision.Member(service_id=current.service_id, revision=current.number)
    if stack.revisions and stack.revisions[-1].members.get(name) == member:
        return commits.of_member(stack.revisions[-1], name)
    return Commit()


def canary_starts(history: StackHistory, current: Iterable[api.Service]) -> list[StackRevision]:
    """Return the revisions that gave these services their active canaries."""
    names = (service.spec.annotations.name for service in current if canaries.is_active(service))
    changes = ([item for item in history.revisions if name in item.changes] for name in names)
    return [own[-1] for own in changes if own and own[-1].note.cause == RevisionNote.CANARY]


def declared_replicas(history: StackHistory, number: int) -> dict[str, int]:
    """Return the replica counts in a revision's file, for those that later files have changed."""
    counts: dict[str, int] = {}
    for revision in reversed(history.revisions):
        if revision.number > number:
            counts.update(revision.replicas_before)
    return counts


def has_failed(revision: StackRevision) -> bool:
    return revision.outcome in (StackRevision.FAILED, StackRevision.INTERRUPTED)


def last_working(history: Sequence[StackRevision]) -> StackRevision | None:
    """Return the newest revision that has services and is not known to have failed."""
    return next((item for item in reversed(history) if item.members and not has_failed(item)), None)


def _continues(last: StackRevision, service_name: str, note: RevisionNote) -> bool:
    """Return whether a change is part of the operation that made the last revision."""
    causes = {last.note.cause, note.cause}
    gap = times.seconds(note.time) - times.seconds(last.note.time)
    if len(causes) > 1 and not causes <= DEPLOYMENTS:
        return False
    if note.cause == RevisionNote.STACK_ROLLBACK and note.restored != last.note.restored:
        return False  # It undoes a rollback that has failed.
    if note.origin.batch:
        return last.note.origin.batch == note.origin.batch and gap <= _MAX_BATCH_GAP_SECONDS
    if last.note.origin != note.origin:
        return False
    if note.origin.deploys_stack or note.cause == RevisionNote.UNKNOWN:
        return True
    is_open = last.outcome != StackRevision.SUCCEEDED and service_name not in last.changes
    return is_open and gap <= MAX_GAP_SECONDS


def before_last_deployment(history: Sequence[StackRevision]) -> StackRevision | None:
    """Return the last working revision before the last deployment.

    Rollbacks of single services are skipped, because the revision before one is the failed release.
    They can also split a deployment into several revisions.
    """
    candidates = list(history)
    deployment = None
    for index, revision in reversed(list(enumerate(history))):
        note = revision.note
        if note.cause in SERVICE_ROLLBACKS:
            continue
        if deployment is not None and not (deployment.deploys_stack and note.origin == deployment):
            break
        deployment = note.origin
        del candidates[index:]
    return None if deployment is None else last_working(candidates)
