"""Format revision histories and differences between specs."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Final

from swarmd.ctl.command_line.warning import warn
from swarmd.ctl.output.formats import show_list
from swarmd.ctl.output.render import format_age
from swarmd.ctl.output.table import printable
from swarmd.rules.display import history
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


def show_history(output_format: str, response: Any, changes: Sequence[str]) -> None:
    """Print the revisions of a service or stack, with a description of each one's changes."""
    rows = [
        {
            "Revision": str(revision.number),
            "Age": format_age(revision.note.time),
            "Time": revision.note.time.ToJsonString(),
            "Author": history.describe_author(revision.note),
            "Action": history.describe_action(revision.note),
            "Outcome": history.describe_outcome(revision),
            "Commit": history.describe_commit(revision),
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


def format_differences(differences: Iterable[Difference]) -> Iterator[str]:
    """Yield an indented line for each difference."""
    for difference in differences:
        yield printable(f"  {describe(difference)}")
