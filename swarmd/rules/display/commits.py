"""Describe Git commits. The daily commands import this module, so it must not load protobuf."""

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final, Protocol

from swarmd.rules.display.words import counted

_SHORT_ID_CHARS: Final = 7


class Commit(Protocol):
    id: str
    subject: str
    is_dirty: bool


class State(Protocol):
    @property
    def name(self) -> str: ...
    @property
    def commit(self) -> Commit: ...
    @property
    def other_releases(self) -> Mapping[str, int]: ...


def abbreviate(commit: Commit) -> str:
    """Return "1a2b3c4", "1a2b3c4-dirty" or ""."""
    return commit.id[:_SHORT_ID_CHARS] + ("-dirty" if commit.is_dirty else "")


def describe(commit: Commit) -> str:
    """Return text such as "1a2b3c4 (uncommitted changes) Fix the cart", or ""."""
    changes = "(uncommitted changes)" if commit.is_dirty else ""
    return " ".join(filter(None, (commit.id[:_SHORT_ID_CHARS], changes, commit.subject)))


def describe_all(states: Sequence[State]) -> Iterator[str]:
    """Yield a line for each commit of some programs. It names them unless they all run it."""
    names = defaultdict(list)
    for state in states:
        if state.commit.id:
            names[describe(state.commit)].append(state.name)
    for text, own in names.items():
        yield text if len(own) == len(states) else f"{', '.join(sorted(own))}: {text}"
    for state in states if names else ():
        for release, count in sorted(state.other_releases.items()):
            yield f"{state.name}: {counted(count, 'replica')} still on {release}"


def to_json(commit: Commit) -> dict[str, Any] | None:
    fields = {"id": commit.id, "subject": commit.subject, "is_dirty": commit.is_dirty}
    return fields if commit.id else None
