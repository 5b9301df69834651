"""Read and set the Git commit of each service in a revision of a stack.

An empty `Commit` means that there is none. It is not part of a spec, so it restarts nothing.
"""

from collections.abc import Mapping
from typing import Final

from swarmd.api.protos.revisions_pb2 import Commit, StackRevision

_MAX_ID_CHARS: Final = 64
_MAX_SUBJECT_CHARS: Final = 100


def bounded(commit: Commit) -> Commit:
    """Return a copy that is small enough to be stored with every revision."""
    subject = commit.subject
    if len(subject) > _MAX_SUBJECT_CHARS:
        subject = f"{subject[: _MAX_SUBJECT_CHARS - 1]}…"
    return Commit(id=commit.id[:_MAX_ID_CHARS], subject=subject, is_dirty=commit.is_dirty)


def of_member(revision: StackRevision, name: str) -> Commit:
    others = (group.commit for group in revision.other_commits if name in group.services)
    return next(others, revision.commit)


def assign(revision: StackRevision, name: str, commit: Commit) -> None:
    """Set the commit of one service."""
    for index, group in enumerate(revision.other_commits):
        if name in group.services:
            group.services.remove(name)
            if not group.services:
                del revision.other_commits[index]
            break
    _add(revision, name, commit)


def relabel(revision: StackRevision, commit: Commit, changed: Mapping[str, Commit]) -> None:
    """Set the commit of a revision, and those of some services. The others keep theirs."""
    old = StackRevision(commit=revision.commit, other_commits=revision.other_commits)
    members = {name: changed.get(name) or of_member(old, name) for name in sorted(revision.members)}
    own = commit if commit in members.values() else next(iter(members.values()), Commit())
    own = bounded(own)  # The argument may be the field that is cleared.
    revision.ClearField("commit")
    revision.ClearField("other_commits")
    if own.id:
        revision.commit.CopyFrom(own)
    for name, member in members.items():
        _add(revision, name, member)


def _add(revision: StackRevision, name: str, commit: Commit) -> None:
    if name in revision.members and commit != revision.commit:
        same = next((group for group in revision.other_commits if group.commit == commit), None)
        (same or revision.other_commits.add(commit=commit)).services.append(name)
