"""Select the suites that the changes since a commit affect, for `deploy/test --changed`.

This runs before .venv exists, so it uses only the standard library. It shows the plan on the
standard error, and prints the mode and the suites for deploy/test, or nothing if no file changed.
"""

import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from tests.runner.selection import SELECTION, Selection
from tests.support.paths import ROOT

_DEFAULT_BASES: Final = ("origin/main", "main", "HEAD")


def changed_files(base: str) -> list[str]:
    """Return the files that differ from the base, committed or not. A move has both names."""
    fork = _git("merge-base", "--end-of-options", base, "HEAD").strip()
    tracked = _git("diff", "-z", "--name-only", "--no-renames", fork, "--")
    untracked = _git("ls-files", "-z", "--others", "--exclude-standard")
    return sorted(set(f"{tracked}{untracked}".split("\0")) - {""})


def describe(selection: Selection, reasons: Mapping[str, Sequence[str]]) -> Iterator[str]:
    """Yield a row for CI and for each selected suite, and their total."""
    rows = [("ci", selection.ci_minutes, "every change")]
    for name, (first, *others) in reasons.items():
        reason = f"{first} and {len(others)} more" if others else first
        rows.append((name, selection.suites[name].minutes, reason))
    rows.append(("total", sum(minutes for _, minutes, _ in rows), ""))
    width = max(len(name) for name, _, _ in rows)
    for name, minutes, reason in [("SUITE", "MINUTES", "REASON"), *rows]:
        yield f"{name:{width}}  {minutes:>7}  {reason}".rstrip()


def _git(*arguments: str) -> str:
    return subprocess.run(
        ["git", *arguments], cwd=ROOT, capture_output=True, text=True, check=True
    ).stdout


def _exists(commit: str) -> bool:
    try:
        _git("merge-base", "--end-of-options", commit, "HEAD")
    except subprocess.CalledProcessError:
        return False
    return True


def main(base: str) -> None:
    try:
        _git("rev-parse", "HEAD")
    except FileNotFoundError:
        sys.exit("--changed needs git: install it, or use --suite")
    except subprocess.CalledProcessError as error:
        sys.exit(f"--changed needs a git clone, so use --suite instead:\n{error.stderr.rstrip()}")
    SELECTION.exit_if_invalid()
    base = base or next(filter(_exists, _DEFAULT_BASES))
    if not _exists(base):
        sys.exit(f'"{base}" is not a commit of this history: name one such as main or HEAD~3')
    if not (files := changed_files(base)):
        sys.stderr.write(f"No file has changed since {base}, so there is nothing to test.\n")
        return
    reasons = SELECTION.affected(files)
    count = "1 file has" if len(files) == 1 else f"{len(files)} files have"
    lines = [f"{count} changed since {base}.", "", *describe(SELECTION, reasons), "", ""]
    sys.stderr.write("\n".join(lines))
    sys.stdout.write(" ".join(["ci", *reasons]))


if __name__ == "__main__":
    main(*sys.argv[1:])
