"""Track which directives a converter has translated, and report all others."""

from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from fnmatch import fnmatchcase
from typing import NamedTuple, TypeVar

from swarmd.ctl.importers.sources import ConversionError, Location

_T = TypeVar("_T")


class Notice(NamedTuple):
    """A warning that the converted stack behaves differently from its source."""

    location: Location
    text: str

    def __str__(self) -> str:
        return f"{self.location}: {self.text}"


@dataclass(frozen=True, slots=True)
class Directive:
    """One `key=value` assignment."""

    key: str
    value: str
    location: Location

    def error(self, reason: str) -> ConversionError:
        return ConversionError(f"{self.key}: {reason}", self.location)


class UnsupportedValueError(Exception):
    """A value is valid but has no equivalent in a stack. This is a warning, not a failure."""


class Section:
    """The directives of one section, in file order.

    Methods select directives by glob patterns for their keys. All except `peek` consume them.
    """

    def __init__(self, directives: Iterable[Directive] = ()) -> None:
        self._directives = list(directives)
        self._consumed: set[Directive] = set()
        self._notices: list[Notice] = []

    def add(self, directive: Directive) -> None:
        self._directives.append(directive)

    def peek(self, *keys: str) -> list[Directive]:
        """Return all assignments without consuming them."""
        return [directive for directive in self._directives if _matches(directive, keys)]

    def consume(self, *keys: str) -> list[Directive]:
        """Return all assignments, including empty ones."""
        directives = self.peek(*keys)
        self._consumed.update(directives)
        return directives

    def is_consumed(self, directive: Directive) -> bool:
        return directive in self._consumed

    def take_list(self, *keys: str) -> list[Directive]:
        """Return the assignments after the last empty one, which resets the list."""
        directives: list[Directive] = []
        for directive in self.consume(*keys):
            if directive.value:
                directives.append(directive)
            else:
                directives.clear()
        return directives

    def take(self, *keys: str) -> Directive | None:
        """Return the last assignment, unless it is empty."""
        directives = self.take_list(*keys)
        return directives[-1] if directives else None

    def parse(self, parser: Callable[[str], _T], *keys: str) -> _T | None:
        """Parse the last assignment. Return None if it is missing or unsupported."""
        if directive := self.take(*keys):
            with self.converting(directive):
                return parser(directive.value)
        return None

    def accept(self, key: str, values: Iterable[str]) -> None:
        """Consume a setting if it has one of `values`, which describe what swarmd does anyway."""
        directives = self.peek(key)
        if directives and directives[-1].value.lower() in values:
            self.consume(key)

    @contextmanager
    def converting(self, directive: Directive) -> Iterator[None]:
        """Report an unsupported value as a warning, and an invalid value as a located error."""
        try:
            yield
        except UnsupportedValueError as error:
            self.warn(directive, f"is not converted: {error}")
        except (ValueError, OverflowError) as error:
            raise directive.error(str(error)) from error

    def warn(self, directive: Directive, text: str) -> None:
        self._consumed.add(directive)
        self._notices.append(Notice(directive.location, f"{directive.key} {text}"))

    def notices(self, hints: Mapping[str, str]) -> list[Notice]:
        """Return the warnings so far, and one for every directive that was not consumed.

        `hints` maps space-separated key patterns to advice. Values are omitted because they may
        be passwords.
        """
        notices = list(self._notices)
        for directive in self._directives:
            if "\N{NO-BREAK SPACE}" in directive.value:  # usually pasted from a web page
                text = f"{directive.key} contains a no-break space, which does not separate words"
                notices.append(Notice(directive.location, text))
            if directive not in self._consumed:
                advice = (hint for keys, hint in hints.items() if _matches(directive, keys.split()))
                reason = next(advice, "unknown or unsupported setting")
                text = f"{directive.key} is not converted: {reason}"
                notices.append(Notice(directive.location, text))
        return notices


def _matches(directive: Directive, keys: Iterable[str]) -> bool:
    return any(fnmatchcase(directive.key, key) for key in keys)
