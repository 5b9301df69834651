"""Select the suites that the changes since a commit affect, for `deploy/test --changed`.

This runs before .venv exists, so it uses only the standard library. It shows the plan on the
standard error, and prints the mode and the suites for deploy/test, or nothing if no file changed.
"""

import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence

from tests.runner.selection import SELECTION, Selection
from tests.support.paths import ROOT


def find_main() -> str:
    """Return the remote's main branch, so that commits on the local one count as changes."""
    remote = _git("for-each-ref", "--format=%(refname:short)", "refs/remotes/*/main").split()
    return "origin/main" if "origin/main" in remote else next(iter(remote), "main")


def find_fork(base: str) -> str:
    """Return the commit at which HEAD left the base, or exit."""
    try:
        return _git("merge-base", "--end-of-options", base, "HEAD").strip()
    except subprocess.CalledProcessError:
        problem = f'cannot find a commit that "{base}" and HEAD have in common'
    if _git("rev-parse", "--is-shallow-repository").strip() == "true":
        problem += " in this shallow clone, which `git fetch --unshallow` completes"
    sys.exit(f"{problem}: fetch {base}, or name another commit, as in --changed HEAD~3")


def changed_files(commit: str) -> list[str]:
    """Return the files that differ from a commit, committed or not. A move has both names."""
    tracked = _git("diff", "-z", "--name-only", "--no-renames", "--relative", commit, "--")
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


def main(base: str) -> None:
    try:
        _git("rev-parse", "HEAD")
    except FileNotFoundError:
        sys.exit("--changed needs git: install it, or use --suite")
    except subprocess.CalledProcessError as error:
        sys.exit(f"git cannot read this directory, so use --suite:\n{error.stderr.rstrip()}")
    SELECTION.exit_if_invalid()
    base = base or find_main()
    if not (files := changed_files(find_fork(base))):
        sys.stderr.write(f"No file has changed since {base}, so there is nothing to test.\n")
        return
    reasons = SELECTION.affected(files)
    count = "1 file has" if len(files) == 1 else f"{len(files)} files have"
    lines = [f"{count} changed since {base}.", "", *describe(SELECTION, reasons), "", ""]
    sys.stderr.write("\n".join(lines))
    sys.stdout.write(" ".join(["ci", *reasons]))


if __name__ == "__main__":
    main(*sys.argv[1:])
