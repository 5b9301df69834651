"""Choose the target of a service's rollback."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote
from swarmd.errors import FailedPreconditionError
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import canaries, revisions, spec_diff

ROLLBACKS: Final = (
    RevisionNote.ROLLBACK,
    RevisionNote.AUTOMATIC_ROLLBACK,
    RevisionNote.STACK_ROLLBACK,
)


@dataclass(frozen=True, slots=True)
class Target:
    """What a rollback returns to."""

    spec: api.ServiceSpec
    number: int = 0
    """The revision, or 0 if there is no history."""
    is_previous: bool = True
    """Whether it is the previous spec, which Docker's rollback restores with its replica count."""

    @property
    def name(self) -> str:
        return f"revision {self.number}" if self.number else "its previous spec"

    def changes(self, service: api.Service) -> list[spec_diff.Difference]:
        if not self.is_previous:
            return revisions.changes(service.spec, self.spec)
        current, restored = stopping.started(service.spec), stopping.started(self.spec)
        restored.task.force_update = current.task.force_update  # A restart is not a setting.
        return spec_diff.compare(current, restored)


def choose(
    service: api.Service,
    history: Sequence[Revision],
    as_restored: Callable[[Revision], Revision],
    *,
    is_deployed: bool,
    is_unreached: bool = False,
) -> Target:
    """Return the newest revision that has not failed, and whose restoration changes something.

    A canary returns to the release of the other replicas, and a failed rollback keeps its target.
    `as_restored` applies the secrets that a restoration keeps. A service `is_unreached` if the last
    attempt to change it has failed before it did.
    """
    name, has_previous = service.spec.annotations.name, service.HasField("previous_spec")
    previous = _previous_revision(service, history)
    if len(history) <= 1 or (has_previous and previous is None):  # the last change was not recorded
        if not has_previous:
            raise FailedPreconditionError(f"service {name} has no previous spec to roll back to")
        return Target(service.previous_spec)
    if previous and canaries.is_active(service):
        return Target(service.previous_spec, previous.number)
    good = [item for item in history[:-1] if not item.failed]
    restored = map(as_restored, good)
    others = [item for item in restored if not revisions.is_same(item.spec, service.spec)]
    if unfinished := _unfinished_target(service, history, others):
        return unfinished
    is_at_last_good = bool(good) and not (others and others[-1].number == good[-1].number)
    if is_at_last_good and history[-1].note.cause in ROLLBACKS:
        raise FailedPreconditionError(
            f"{name} has already been rolled back, so it stays at revision {history[-1].number};"
            f" to go further back, {_advice(name, *(item.number for item in others[-1:]))}"
        )
    if is_unreached:
        raise nothing_to_undo(name, *(item.number for item in others[-1:]))
    is_rotated = is_at_last_good and not revisions.is_same(good[-1].spec, service.spec)
    if is_rotated and (is_deployed or not others):  # It would undo an earlier release, or nothing.
        raise FailedPreconditionError(
            f"the last change of {name} only replaced a secret, which a rollback keeps: set the"
            " secret's old value again"
        )
    if not others:
        raise FailedPreconditionError(
            f"service {name} has no earlier revision that worked: {_advice(name)}"
        )
    target = others[-1]
    is_previous = target == previous
    return Target(service.previous_spec if is_previous else target.spec, target.number, is_previous)


def _unfinished_target(
    service: api.Service, history: Sequence[Revision], others: Sequence[Revision]
) -> Target | None:
    """Return the target of a rollback that was undone or is paused."""
    attempt, last = history[-2:]
    wanted = [item for item in others if revisions.is_same(item.spec, attempt.spec)]
    if wanted and _is_undone(attempt, last):
        return Target(wanted[-1].spec, wanted[-1].number, is_previous=False)
    if service.update_status.state == api.UpdateStatus.ROLLBACK_PAUSED:
        same = [item for item in history if revisions.is_same(item.spec, service.spec)]
        if not all(item.failed for item in same[:-1]):
            return Target(service.spec, same[-2].number, is_previous=False)
    return None


def _is_undone(attempt: Revision, last: Revision) -> bool:
    """Return whether a requested rollback has failed, and the last revision is its way back."""
    causes = attempt.note.cause, last.note.cause
    if causes == (RevisionNote.STACK_ROLLBACK, RevisionNote.STACK_ROLLBACK):
        return attempt.note.origin.client == last.note.origin.client != ""
    return causes == (RevisionNote.ROLLBACK, RevisionNote.AUTOMATIC_ROLLBACK)


def nothing_to_undo(name: str, number: object = "REVISION") -> FailedPreconditionError:
    return FailedPreconditionError(
        f"the last attempt to update {name} has not changed it, so there is nothing to undo; to go"
        f" further back, {_advice(name, number)}"
    )


def check_previous(service: api.Service, history: Sequence[Revision]) -> None:
    """Raise if Docker's rollback, which names no revision, would return to one that has failed."""
    previous, name = _previous_revision(service, history), service.spec.annotations.name
    if previous and previous.failed and previous is not history[-1]:
        raise FailedPreconditionError(
            f"cannot roll back service {name}: its previous spec is revision {previous.number},"
            f" which has failed; {_advice(name)}"
        )


def _previous_revision(service: api.Service, history: Sequence[Revision]) -> Revision | None:
    return next(
        (item for item in reversed(history) if revisions.is_same(item.spec, service.previous_spec)),
        None,
    )


def _advice(name: str, number: object = "REVISION") -> str:
    return f"see `swarmctl service history {name}` and run `swarmd rollback --to {number} {name}`"
