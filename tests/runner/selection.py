"""Which tests each mode of deploy/test runs, as listed in selection.toml."""

import re
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

from tests.support.paths import ROOT

LISTS: Final[Mapping[str, Sequence[str]]] = tomllib.loads(
    Path(__file__).with_suffix(".toml").read_text()
)


def find_stale(entries: Iterable[str]) -> list[str]:
    """Return the entries that do not name exactly one directory, file or test function."""
    return [entry for entry in entries if not _exists(entry)]


def _exists(entry: str) -> bool:
    name, _, function = entry.partition("::")
    path = ROOT / "tests" / name
    if path.is_file() and function:
        # pytest deselects by prefix, so the name must not be the start of another.
        return [function] == re.findall(rf"def ({re.escape(function)}\w*)\(", path.read_text())
    return not function and (path.is_file() or any(path.rglob("test_*.py")))


def select(entries: Iterable[str], without: Sequence[str] = ()) -> list[str]:
    """Return pytest's arguments for some entries."""
    return [
        *(f"tests/{entry}" for entry in entries if entry not in without),
        *(f"--{'deselect' if '::' in entry else 'ignore'}=tests/{entry}" for entry in without),
    ]
