"""Match paths against patterns in the syntax of `.gitignore`.

pathspec translates each pattern. Git decides for one path at a time and never enters an ignored
directory, whereas pathspec also matches everything below a path. A terminator after both the
pattern and the path gives Git's behavior. Both are Latin-1 strings, because Git compares bytes.
"""

import os
import re
import string
from collections.abc import Iterable
from pathlib import Path
from typing import Final, NamedTuple, Self

from pathspec.patterns.gitignore.spec import GitIgnoreSpecPattern

_TERMINATOR: Final = "\u0100"  # outside Latin-1, like the next one
_NO_BYTE: Final = "\u0101"
_BYTES: Final = frozenset(map(chr, range(256)))
_GRAPHIC: Final = string.ascii_letters + string.digits + string.punctuation
_CLASSES: Final = {
    "alnum": string.ascii_letters + string.digits,
    "alpha": string.ascii_letters,
    "blank": " \t",
    "cntrl": "".join(map(chr, (*range(32), 127))),
    "digit": string.digits,
    "graph": _GRAPHIC,
    "lower": string.ascii_lowercase,
    "print": f"{_GRAPHIC} ",
    "punct": string.punctuation,
    "space": " \t\n\r",
    "upper": string.ascii_uppercase,
    "xdigit": string.hexdigits,
}
_TRIMMED: Final = re.compile(r"[ \t]*((?:\\.|.)*?)[ \t]*")
_INVALID: Final = re.compile(r"//|/$|(?<!\\)(?:\\\\)*\\$")  # an empty name, or a final escape
_TOKEN: Final = re.compile(r"\\.|\[([!^]?+)((?=.)\]?+(?:\[:[^\]]*:\]|\\.|[^\]])*+)\]")
_NAMED_GROUP: Final = re.compile(r"\(\?P<\w+>")
_MEMBER: Final = re.compile(r"\[:([^\]]*):\]|\\?(.)(?:-\\?(.))?")


class _Rule(NamedTuple):
    regex: re.Pattern[str]
    is_anchored: bool
    """Whether it matches the whole path, instead of its last name."""
    ignores: bool
    only_directories: bool
    has_wildcard: bool


class Patterns:
    """The lines of an ignore file. As in Git, an invalid pattern matches nothing."""

    def __init__(self, lines: Iterable[bytes]) -> None:
        self._rules = [rule for line in lines if (rule := _parse(line.decode("latin-1")))]
        self._any_path = _join(rule for rule in self._rules if rule.is_anchored)
        self._any_name = _join(rule for rule in self._rules if not rule.is_anchored)

    @classmethod
    def read(cls, path: Path) -> Self:
        """Read a file that may not exist."""
        try:
            return cls(path.read_bytes().removeprefix(b"\xef\xbb\xbf").splitlines())
        except FileNotFoundError:
            return cls(())

    def ignores(self, path: str, *, is_directory: bool) -> bool | None:
        """Return whether the last matching pattern ignores the path, or None if none matches."""
        rule = self._match(path, is_directory)
        return None if rule is None else rule.ignores

    def names(self, path: str, *, is_directory: bool) -> bool:
        """Return whether the last matching pattern has no wildcard, and so means this very path."""
        rule = self._match(path, is_directory)
        return rule is not None and not rule.has_wildcard

    def _match(self, path: str, is_directory: bool) -> _Rule | None:
        text = os.fsencode(path).decode("latin-1") + _TERMINATOR
        name = text.rpartition("/")[2]
        if not (self._any_name.match(name) or self._any_path.match(text)):
            return None  # Most paths match no rule, and a directory may have very many.
        for rule in reversed(self._rules):
            applies = is_directory or not rule.only_directories
            if applies and rule.regex.match(text if rule.is_anchored else name):
                return rule
        return None


def _join(rules: Iterable[_Rule]) -> re.Pattern[str]:
    """Return an expression that matches if one of the rules does."""
    alternatives = (_NAMED_GROUP.sub("(?:", rule.regex.pattern) for rule in rules)
    return re.compile("|".join(alternatives) or _NO_BYTE, re.DOTALL)


def _parse(line: str) -> _Rule | None:
    line = _TRIMMED.fullmatch(line)[1]  # type: ignore[index]  # it matches any line
    pattern = line.removeprefix("!").removesuffix("/")
    if not pattern or line.startswith("#"):
        return None
    pattern = f"/{pattern.removeprefix('./').removeprefix('/')}" if "/" in pattern else pattern
    is_anchored = pattern.startswith("/")
    try:
        pattern = _TOKEN.sub(_simplify, pattern)
        pattern = re.sub(r"(?<=/)\*{3,}(?=/|$)", "**", pattern)
        pattern += "/*" if pattern.endswith("/**") else ""
        anchored = pattern if is_anchored else f"/{pattern}"
        regex, _ = GitIgnoreSpecPattern.pattern_to_regex(anchored + _TERMINATOR)
    except (KeyError, ValueError):
        return None
    if regex is None or _INVALID.search(pattern):
        return None
    ignores, has_wildcard = not line.startswith("!"), "*" in line or "?" in line
    return _Rule(
        re.compile(regex, re.DOTALL), is_anchored, ignores, line.endswith("/"), has_wildcard
    )


def _simplify(token: re.Match[str]) -> str:
    """List the members of a bracket expression: pathspec has no classes or escapes there."""
    if token[2] is None:
        return "/" if token[0] == "\\/" else token[0]
    members: set[str] = set()
    for member in _MEMBER.finditer(token[2]):
        name, first, last = member.groups()
        if first is None:
            members.update(_CLASSES[name])
        else:
            members.update(first, map(chr, range(ord(first), ord(last or first) + 1)))
    listed = (_BYTES - members if token[1] else members) - {"/"}
    ordered = sorted({*listed, _NO_BYTE}, key=lambda c: (c != "]", c != _NO_BYTE, c == "-", c))
    return f"[{''.join(ordered)}]"
