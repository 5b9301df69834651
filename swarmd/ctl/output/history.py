"""Format revision histories and differences between specs."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from swarmd.api.protos.revisions_pb2 import Revision, RevisionNote, StackRevision
from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import show_list
from swarmd.ctl.output.render import format_age
from swarmd.ctl.output.table import printable
from swarmd.rules.display import commits
from swarmd.rules.releases.spec_diff import Difference, describe

_TITLES: Final = {
    "Revision": "REVISION",
    "Age": "WHEN",
    "Time": "TIME",
    "Author": "BY",
    "Action": "ACTION",
    "Outcome": "OUTCOME",
    "Commit": "COMMIT",
    "CommitID": "COMMIT ID",
    "Subject": "SUBJECT",
    "Changes": "CHANGES",
}
_ACTIONS: Final = {
    RevisionNote.CREATE: "create",
    RevisionNote.UPDATE: "update",
    RevisionNote.CANARY: "canary",
    RevisionNote.ROLLBACK: "rollback",
    RevisionNote.AUTOMATIC_ROLLBACK: "automatic rollback",
    RevisionNote.STACK_ROLLBACK: "stack rollback",
}


def show_history(output_format: str, response: Any, changes: Sequence[str]) -> None:
    """Print the revisions of a service or stack, with a description of each one's changes."""
    rows = [
        {
            "Revision": str(revision.number),
            "Age": format_age(revision.note.time),
            "Time": revision.note.time.ToJsonString(),
            "Author": describe_author(revision.note),
            "Action": describe_action(revision.note),
            "Outcome": _describe_outcome(revision),
            "Commit": _describe_commit(revision),
            "CommitID": revision.commit.id,
            "Subject": revision.commit.subject,
            "Changes": description,
        }
        for revision, description in zip(response.revisions, changes, strict=True)
    ]
    for row in rows:
        if row["Subject"] and output_format == "table":  # Only the last column is wrapped.
            row["Changes"] = f'"{row["Subject"]}"; {row["Changes"]}'
    columns = [name for name in _TITLES if name not in ("Time", "CommitID", "Subject")]
    show_list(
        output_format,
        _TITLES,
        rows,
        objects=response.revisions,
        default_columns=columns,
        optional_columns=("Author", "Action"),
    )
    print_warnings(response.problems)


def print_warnings(problems: Mapping[int, str]) -> None:
    """Print the reasons why revisions cannot be restored."""
    for number in sorted(problems):
        warn(printable(f"revision {number} cannot be restored: {problems[number]}"))


def _describe_outcome(revision: Revision | StackRevision) -> str:
    if isinstance(revision, Revision):
        return "failed" if revision.failed else ""
    return StackRevision.Outcome.Name(revision.outcome).lower() if revision.outcome else ""


def _describe_commit(revision: Revision | StackRevision) -> str:
    text = commits.abbreviate(revision.commit)
    is_mixed = isinstance(revision, StackRevision) and revision.other_commits
    return f"{text} (partly)" if text and is_mixed else text


def describe_author(note: RevisionNote) -> str:
    is_automatic = note.cause == RevisionNote.AUTOMATIC_ROLLBACK
    return "swarmd" if is_automatic else note.origin.author or "unknown"


def describe_action(note: RevisionNote) -> str:
    action = _ACTIONS.get(note.cause, "not recorded")
    return f"{action} to {note.restored}" if note.restored else action


def format_differences(differences: Iterable[Difference]) -> Iterator[str]:
    """Yield an indented line for each difference."""
    for difference in differences:
        yield printable(f"  {describe(difference)}")
