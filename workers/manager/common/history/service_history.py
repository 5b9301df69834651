"""Read the revisions of a service."""

from collections.abc import Iterator
from typing import Final

from swarmd import api
from swarmd.api import tasks
from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote
from swarmd.rules import supervisor_programs
from swarmd.rules.releases import revisions
from swarmd.rules.settings import options
from swarmd.store import ReadTx, by

_MAX_CHANGES: Final = 20
_MAX_NAME_CHARS: Final = 100


def read(tx: ReadTx, service: api.Service) -> list[Revision]:
    """Return the service's revisions, oldest first. The last one matches its current spec."""
    history = stored(tx, service.id)
    if not history:
        return [following(None, service, first_note(service))]
    if not revisions.is_same(history[-1].spec, service.spec):
        history.append(following(history[-1], service, _unrecorded_note(service)))
    return history


def stored(tx: ReadTx, service_id: str) -> list[Revision]:
    """Return the stored revisions of a service, which may have been removed, oldest first."""
    return sorted(tx.revisions.find(by.service(service_id)), key=lambda revision: revision.number)


def find(tx: ReadTx, service_id: str, number: int) -> Revision | None:
    """Return a revision of a service, which may have been removed."""
    service = tx.services.get(service_id)
    history = stored(tx, service_id) if service is None else read(tx, service)
    return next((revision for revision in history if revision.number == number), None)


def is_manual_run_over(tx: ReadTx, service: api.Service) -> bool:
    """Return whether a program without `autostart` has ended, and stays down in a rollback."""
    is_program = supervisor_programs.identify(service.spec.annotations) is not None
    if not is_program or options.of_service(service.spec).run_at_boot:
        return False
    return not any(map(tasks.is_wanted, tx.tasks.find(by.service(service.id))))


def undone_updates(tx: ReadTx, service: api.Service, spec: api.ServiceSpec) -> Iterator[str]:
    """Describe each manual update since the last deployment that the new spec overwrites."""
    overwritten = {change.name for change in revisions.changes(service.spec, spec)}
    for revision in reversed(read(tx, service)):
        note = revision.note
        if note.origin.deploys_stack and note.cause != RevisionNote.STACK_ROLLBACK:
            return
        names = sorted(overwritten.intersection(revision.changes))
        if names and note.cause in (RevisionNote.UPDATE, RevisionNote.CANARY):
            yield (
                f"this undoes a manual update of {spec.annotations.name} by {note.origin.author}:"
                f" {', '.join(names)}; add it to the file to keep it"
            )
        overwritten -= set(names)


def following(last: Revision | None, service: api.Service, note: RevisionNote) -> Revision:
    """Build the revision that follows `last` from the service's spec."""
    number = 1 if last is None else last.number + 1
    changes = [] if last is None else revisions.changes(last.spec, service.spec)
    names = list(dict.fromkeys(change.name[:_MAX_NAME_CHARS] for change in changes))
    if len(names) > _MAX_CHANGES:
        names[_MAX_CHANGES:] = [f"{len(names) - _MAX_CHANGES} more"]
    return Revision(
        id=f"{service.id}-{number}",
        service_id=service.id,
        number=number,
        note=note,
        spec=service.spec,
        spec_version=service.spec_version,
        changes=names,
    )


def first_note(service: api.Service) -> RevisionNote:
    """Describe the first revision of a service that has no stored ones."""
    has_previous = service.HasField("previous_spec")
    if not service.HasField("origin") or (
        has_previous and not revisions.is_same(service.previous_spec, service.spec)
    ):
        return _unrecorded_note(service)
    return RevisionNote(
        cause=RevisionNote.CREATE, time=service.meta.created_at, origin=service.origin
    )


def _unrecorded_note(service: api.Service) -> RevisionNote:
    """Describe a spec that has no stored revision, such as an imported one."""
    meta = service.meta
    return RevisionNote(time=meta.updated_at if service.spec_version.index else meta.created_at)
