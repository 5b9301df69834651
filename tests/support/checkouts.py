"""Create Git checkouts."""

import subprocess
from pathlib import Path

_IDENTITY = ("-c", "user.name=Alice", "-c", "user.email=alice@example.com")


def git(directory: Path, *arguments: str | Path) -> str:
    command = ["git", *_IDENTITY, "-C", directory, *arguments]
    return subprocess.check_output(command, text=True).strip()


def commit_all(directory: Path, message: str) -> str:
    """Commit all files, in a new repository if there is none, and return the commit's ID."""
    if not (directory / ".git").exists():
        git(directory, "init", "--quiet")
    git(directory, "add", "--all")
    git(directory, "commit", "--allow-empty", "--message", message)
    return git(directory, "rev-parse", "HEAD")
