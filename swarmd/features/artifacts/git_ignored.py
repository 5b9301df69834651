"""Find the files of a local artifact that Git ignores, such as a developer's `.env`."""

import functools
import os
import subprocess
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from swarmd.features.artifacts.ignore_patterns import Patterns

_GIT_FILE: Final = ".gitignore"
_GIT_SECONDS: Final = 30.0
_BUILD_OUTPUT: Final = frozenset({"node_modules", "dist", "build"})
"""Directories that Git usually ignores, but that are shipped on purpose."""


def find(root: Path, files: Sequence[str], own: Patterns) -> list[str]:
    """Return the outermost ignored paths that contain `files`. Directories end with a slash.

    A `!` pattern in `own` confirms that a path is meant to be shipped.
    """
    ignored = _ask_git(root)
    if ignored is None or all(any(path in ignored for path in _lineage(file)) for file in files):
        is_ignored = _read_files(root, files)  # not a repository, or a build directory inside one
    else:
        is_ignored = ignored.__contains__
    found: dict[str, None] = {}
    for file in files:
        paths = list(_lineage(file))
        start = next((index for index, path in enumerate(paths) if is_ignored(path)), None)
        if start is None or paths[start] in found or _BUILD_OUTPUT & set(file.split("/")[:-1]):
            continue
        if all(_decide(own, path) is not False for path in paths[start:]):
            found[paths[start]] = None
    return list(found)


def _lineage(file: str) -> Iterator[str]:
    """Yield a file's directories, outermost first, and then the file."""
    end = 0
    while end := file.find("/", end) + 1:
        yield file[:end]
    yield file


def _decide(patterns: Patterns, path: str) -> bool | None:
    return patterns.ignores(path.removesuffix("/"), is_directory=path.endswith("/"))


def _ask_git(root: Path) -> set[str] | None:
    """Return the ignored paths. Only Git knows the tracked files and the user's own patterns."""
    command = ("git", "-c", "core.fsmonitor=", "ls-files", "-z", "--others", "--ignored")
    try:
        output = subprocess.check_output(  # noqa: S603 - fixed arguments
            [*command, "--exclude-standard", "--directory"],
            cwd=root,
            stdin=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            timeout=_GIT_SECONDS,
        )
    except (OSError, subprocess.SubprocessError):
        return None
    paths = set(os.fsdecode(output).split("\0"))
    return None if "./" in paths else paths


def _read_files(root: Path, files: Sequence[str]) -> Callable[[str], bool]:
    """Return a test that applies the `.gitignore` files in the directory itself."""
    names = [_GIT_FILE, *(file for file in files if file.endswith(f"/{_GIT_FILE}"))]
    by_directory = {
        name.removesuffix(_GIT_FILE): Patterns.read(root / name)
        for name in names
        if (root / name).is_file()
    }

    def is_ignored(path: str) -> bool:
        for directory in reversed(["", *_lineage(path.removesuffix("/"))][:-1]):
            patterns = by_directory.get(directory)
            if patterns and (ignores := _decide(patterns, path[len(directory) :])) is not None:
                return ignores
        return False

    return functools.cache(is_ignored)
