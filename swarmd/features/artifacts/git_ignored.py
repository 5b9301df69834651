"""Find the files of a local artifact that Git ignores or lacks, such as a developer's `.env`."""

import functools
import os
import re
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Final

from swarmd.features import git
from swarmd.features.artifacts.ignore_patterns import Patterns

_GIT_FILE: Final = ".gitignore"
_GIT_SECONDS: Final = 30.0
_BUILD_OUTPUT: Final = re.compile(r"/(node_modules|vendor|site-packages|dist|build)/")
"""Directories that Git usually ignores, but that are shipped on purpose."""


def untracked(root: Path, files: Sequence[str]) -> list[str]:
    """Return the files that are not in Git, except for build output."""
    tracked = _ask_git(root, "--recurse-submodules") or ()
    return [file for file in _sources(files) if file not in tracked]


def find(root: Path, files: Sequence[str], own: Patterns) -> list[str]:
    """Return the outermost ignored path of each ignored file. Directories end with a slash.

    A `!` pattern in `own` confirms that a path is meant to be shipped.
    """
    # Only Git knows the tracked files and the user's own patterns.
    listed = _ask_git(root, "--others", "--ignored", "--exclude-standard", "--directory")
    top, sources = git.find_top(root) or root, _sources(files)
    is_ignored = _read_files(root, files, top) if listed is None else listed.__contains__
    are_ignored = (any(map(is_ignored, _lineage(file))) for file in (*sources, *files))
    if "./" in (listed or ()) or all(are_ignored):  # The sources usually decide this at once.
        is_ignored = _read_files(root, files, root)  # a build directory inside a repository
    found = []
    for file in sources:
        paths = list(_lineage(file))
        start = next((index for index, path in enumerate(paths) if is_ignored(path)), None)
        if start is not None and all(_decide(own, path) is not False for path in paths[start:]):
            found.append(paths[start])
    return list(dict.fromkeys(found))


def _sources(files: Sequence[str]) -> list[str]:
    return [file for file in files if not _BUILD_OUTPUT.search(f"/{file}")]


def _lineage(file: str) -> Iterator[str]:
    """Yield a file's directories, outermost first, and then the file."""
    end = 0
    while end := file.find("/", end) + 1:
        yield file[:end]
    yield file


def _decide(patterns: Patterns, path: str) -> bool | None:
    return patterns.ignores(path.removesuffix("/"), is_directory=path.endswith("/"))


def _ask_git(root: Path, *options: str) -> set[str] | None:
    try:
        output = git.run(root, time.monotonic() + _GIT_SECONDS, "ls-files", "-z", *options)
    except git.GitError:
        return None
    return set(os.fsdecode(output).split("\0"))


def _read_files(root: Path, files: Sequence[str], top: Path) -> Callable[[str], bool]:
    """Return a test that applies the `.gitignore` files inside the directory and up to `top`."""
    prefix = "".join(f"{part}/" for part in root.relative_to(top).parts)
    names = [parent + _GIT_FILE for parent in ("", *_lineage(prefix))]
    names += (prefix + file for file in files if file.endswith(f"/{_GIT_FILE}"))
    by_directory = {
        name.removesuffix(_GIT_FILE): Patterns.read(top / name)
        for name in names
        if os.access(top / name, os.R_OK) and (top / name).is_file()
    }

    def is_ignored(name: str) -> bool:
        path = prefix + name
        for directory in reversed(["", *_lineage(path.removesuffix("/"))][:-1]):
            patterns = by_directory.get(directory)
            if patterns and (ignores := _decide(patterns, path[len(directory) :])) is not None:
                return ignores
        return False

    return functools.cache(is_ignored)
