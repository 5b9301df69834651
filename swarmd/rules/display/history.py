"""Describe the revisions of services and stacks."""

from typing import Final

from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote, StackRevision
from swarmd.rules.display import commits

_ACTIONS: Final = {
    RevisionNote.CREATE: "create",
    RevisionNote.UPDATE: "update",
    RevisionNote.CANARY: "canary",
    RevisionNote.ROLLBACK: "rollback",
    RevisionNote.AUTOMATIC_ROLLBACK: "automatic rollback",
    RevisionNote.STACK_ROLLBACK: "stack rollback",
}


def describe_outcome(revision: Revision | StackRevision) -> str:
    if isinstance(revision, Revision):
        return "failed" if revision.failed else ""
    return StackRevision.Outcome.Name(revision.outcome).lower() if revision.outcome else ""


def describe_commit(revision: Revision | StackRevision) -> str:
    text = commits.abbreviate(revision.commit)
    is_mixed = isinstance(revision, StackRevision) and revision.other_commits
    return f"{text} (partly)" if text and is_mixed else text


def describe_author(note: RevisionNote) -> str:
    is_automatic = note.cause == RevisionNote.AUTOMATIC_ROLLBACK
    return "swarmd" if is_automatic else note.origin.author or "unknown"


def describe_action(note: RevisionNote) -> str:
    action = _ACTIONS.get(note.cause, "not recorded")
    return f"{action} to {note.restored}" if note.restored else action


def describe_changes(stack: str, revision: StackRevision) -> str:
    """Return text such as "web: image, env; worker: added"."""
    return "; ".join(
        f"{service.removeprefix(f'{stack}_')}: {summary}"
        for service, summary in sorted(revision.changes.items())
    )
