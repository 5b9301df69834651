"""The lists of selection.toml: the stage or suite of each test, and the suites of each path."""

import itertools
import re
import sys
import tomllib
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Any, Final, NamedTuple

from tests.runner.used_files import References
from tests.support.paths import ROOT

_OPEN_DIRECTORIES: Final = ("unit", "fuzz")  # Only their new files need no entry.
_SOURCE: Final = ("swarmd", "workers")
_TEST: Final = re.compile(r"^(?:def test_|async def test_|class Test)", re.MULTILINE)


class Group(NamedTuple):
    """A stage of CI or a suite."""

    budget: int = 0
    minutes: int = 0
    paths: Sequence[str] = ()
    """The files and directories whose changes select a suite, relative to the repository."""
    tests: Sequence[str] = ()
    repeats: Sequence[str] = ()
    """Tests of other groups, or `ci.STAGE` for all of one, to run again in this environment."""
    wrapper: str = ""
    """A command that runs pytest in that environment."""


class Selection:
    """The parsed file."""

    def __init__(self, document: Mapping[str, Any], directory: Path) -> None:
        self._directory = directory
        self._limit = document["max_budget"]
        self.ci_minutes = document["ci_minutes"]
        self.ci = {name: Group(**table) for name, table in document["ci"].items()}
        self.suites = {name: Group(**table) for name, table in document["suites"].items()}
        self._groups = [*self.ci.values(), *self.suites.values(), Group(**document["vm"])]
        self._entries = [entry for group in self._groups for entry in group.tests]

    def arguments(self, group: Group) -> list[str]:
        """Return pytest's arguments. A test belongs to the group with the most specific entry."""
        own = [*group.tests, *self._repeats(group)]
        excluded = (
            entry
            for entry in self._entries
            if entry not in own and any(_contains(outer, entry) for outer in own)
        )
        return [
            *(f"tests/{entry}" for entry in own),
            *(f"--{'deselect' if '::' in entry else 'ignore'}=tests/{entry}" for entry in excluded),
        ]

    def affected(self, changed: Sequence[str]) -> dict[str, list[str]]:
        """Return each suite that the changed files affect, with those files."""
        root, references, reasons = self._directory.parent, References(self._directory), {}
        for name, suite in self.suites.items():
            entries = (entry.partition("::")[0] for entry in (*suite.tests, *suite.repeats))
            used = references.used_by(filter(Path.is_file, map(self._directory.joinpath, entries)))
            if files := [path for path in changed if root / path in used or _selects(suite, path)]:
                reasons[name] = files
        return reasons

    def exit_if_invalid(self) -> None:
        if problems := list(self.problems()):
            sys.exit("\n".join(f"tests/runner/selection.toml: {problem}" for problem in problems))

    def problems(self) -> Iterator[str]:
        """Yield the errors in the lists."""
        for entry in itertools.chain(self._entries, *map(self._repeats, self._groups)):
            if not self._exists(entry):
                yield f"{entry} does not name exactly one file or test: correct or remove it"
        for entry, count in Counter(self._entries).items():
            if count > 1:
                yield f"{entry} is in {count} lists: keep one"
        for path in sorted(self._directory.rglob("*.py")):
            name = path.relative_to(self._directory).as_posix()
            if not any(_contains(entry, name) for entry in self._entries) and _has_tests(path):
                yield f"{name} is in no list: add it to a suite"
        yield from _check_room("CI", self.ci.values(), self._limit)
        for name, suite in self.suites.items():
            yield from _check_room(f"suite {name}", [suite], self._limit)
        yield from self._check_paths()

    def _check_paths(self) -> Iterator[str]:
        root, suites = self._directory.parent, self.suites.values()
        for name, suite in self.suites.items():
            if not (suite.paths and suite.minutes):
                yield f"suite {name} needs paths and minutes"
            for path in suite.paths:
                if not (root / path).exists() or path.endswith("/"):
                    yield f"{path} in suite {name} does not name a file or directory: correct it"
        modules = (path for package in _SOURCE for path in sorted(root.glob(f"{package}/**/*.py")))
        for module in (path.relative_to(root).as_posix() for path in modules):
            if not module.endswith("/__init__.py") and not any(_selects(s, module) for s in suites):
                yield f"{module} belongs to no suite: add it or its package to a suite's paths"

    def _repeats(self, group: Group) -> list[str]:
        stages = {f"ci.{name}": stage.tests for name, stage in self.ci.items()}
        return [entry for name in group.repeats for entry in stages.get(name, [name])]

    def _exists(self, entry: str) -> bool:
        name, _, test = entry.partition("[")[0].partition("::")
        path = self._directory / name
        if path.is_file() and test:
            # pytest deselects by prefix, so the name must not be the start of another.
            pattern = rf"(?:def|class) ({re.escape(test)}\w*)"
            return [test] == re.findall(pattern, path.read_text())
        is_open = name.partition("/")[0] in _OPEN_DIRECTORIES
        return not test and (path.is_file() or (is_open and any(path.rglob("test_*.py"))))


def _contains(outer: str, inner: str) -> bool:
    return inner == outer or inner.startswith((f"{outer}/", f"{outer}::", f"{outer}["))


def _selects(suite: Group, path: str) -> bool:
    return any(_contains(outer, path) for outer in suite.paths)


def _has_tests(path: Path) -> bool:
    """Look at the text too, because the package tests have names that a plain pytest ignores."""
    return path.match("test_*.py") or bool(_TEST.search(path.read_text()))


def _check_room(name: str, groups: Iterable[Group], limit: int) -> Iterator[str]:
    if (total := sum(group.budget for group in groups)) > limit:
        yield f"{name} has a budget of {total}, but the limit is {limit}: move tests out of it"


SELECTION: Final = Selection(
    tomllib.loads(Path(__file__).with_suffix(".toml").read_text()), ROOT / "tests"
)
