"""Find the helpers, data and pages that a test uses, from the names in its text."""

import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final

_MODULE: Final = re.compile(r"\btests((?:[./]\w+)+)(?: import (\([^)]*\)|.*))?")
_PROSE: Final = re.compile(r'\A"""[\s\S]*?"""|# .*')  # the docstring of a module, and comments
_FILE_NAME: Final = re.compile(r'"(\w[\w./-]{0,99})"')


class References:
    """The references between the files of a directory of tests."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._direct: dict[Path, set[Path]] = {}

    def used_by(self, tests: Iterable[Path]) -> set[Path]:
        """Return the tests, and every file that they use directly or indirectly."""
        found, pending = set(), list(tests)
        while pending:
            if (path := pending.pop()) not in found:
                found.add(path)
                if path not in self._direct:
                    self._direct[path] = set(filter(Path.is_file, self._candidates(path)))
                pending += self._direct[path]
        return found

    def _candidates(self, path: Path) -> Iterator[Path]:
        if path.suffix != ".py":
            return
        for parent in path.relative_to(self._directory).parents:
            yield self._directory / parent / "conftest.py"
        text = _PROSE.sub("", path.read_text())
        for module, names in _MODULE.findall(text):
            base = self._directory / module[1:].removesuffix(".py").replace(".", "/")
            yield from (base.with_suffix(".py"), base / "__init__.py")
            yield from (base / f"{name}.py" for name in re.findall(r"\w+", names))
        quoted, root = set(_FILE_NAME.findall(text)), self._directory.parent
        for page in (name for name in quoted if name.endswith(".md")):
            yield root / page if (root / page).exists() else root / "docs" / page
        if "__file__" in text and path.name != "conftest.py":  # It has data or programs beside it.
            for sibling in (entry for entry in path.parent.iterdir() if entry.name in quoted):
                yield from (sibling, *sibling.rglob("*"))
