"""What a request's query says, by Docker's rules; each raises HttpError, in Docker's words."""

import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from workers.web.http.messages import HttpError

Filters = Mapping[str, Sequence[str]]
_NO: Final = frozenset({"", "0", "no", "false", "none"})
_TRUE: Final = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE: Final = frozenset({"0", "f", "F", "FALSE", "false", "False"})
_LARGEST: Final = (1 << 64) - 1


class TrackedQuery(Mapping[str, str]):
    """Query parameters that record which of them a handler has read."""

    def __init__(self, values: Mapping[str, str]) -> None:
        self._values = values
        self.unread = {name for name, value in values.items() if value}

    def __getitem__(self, name: str) -> str:
        self.unread.discard(name)
        return self._values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)


def parse_integer(query: Mapping[str, str], name: str) -> int | None:
    text = query.get(name, "")
    if text and not re.fullmatch(r"-?[0-9]{1,10}", text):
        raise HttpError(400, f"invalid value for {name}: {text!r} is not an integer")
    return int(text) if text else None


def is_set(query: Mapping[str, str], name: str) -> bool:
    """A switch that takes almost every word for yes."""
    return query.get(name, "").strip().lower() not in _NO


def is_true(query: Mapping[str, str], name: str) -> bool:
    """A switch that takes Go's words alone."""
    text = query.get(name, "")
    if text and text not in _TRUE | _FALSE:
        raise HttpError(
            400,
            f'invalid value for {name}: strconv.ParseBool: parsing "{text}": invalid syntax',
        )
    return text in _TRUE


def parse_version(query: Mapping[str, str], kind: str) -> int:
    """The version of the object that the client knew."""
    text = query.get("version", "")
    wrong = "" if text.isascii() and text.isdigit() else "invalid syntax"
    if not wrong and int(text) > _LARGEST:
        wrong = "value out of range"
    if wrong:
        raise HttpError(
            400, f"invalid {kind} version '{text}': strconv.ParseUint: parsing \"{text}\": {wrong}"
        )
    return int(text)


def parse_filters(query: Mapping[str, str], known: Collection[str]) -> Filters:
    """By name, what is wanted.

    Clients write {"name": {"web": true}}, older ones {"name": ["web"]}.
    """
    text = query.get("filters", "")
    if not text.strip():
        return {}
    try:
        given = json.loads(text)
    except (ValueError, RecursionError):
        given = ()
    if given is None:
        return {}
    if not isinstance(given, dict):
        raise HttpError(400, "invalid filter")
    found = {name: _values(value) for name, value in given.items()}
    for name in found:
        if name not in known:
            raise HttpError(400, f"invalid filter '{name}'")
    return {name: values for name, values in found.items() if values}


def _values(given: Any) -> list[str]:
    if isinstance(given, dict):
        return list(given)  # a set of values: Docker does not read the booleans
    if isinstance(given, list) and all(isinstance(one, str) for one in given):
        return given
    raise HttpError(400, "invalid filter")


def parse_labels(wanted: Sequence[str]) -> dict[str, str]:
    """What SwarmKit's filters take for `a=b` and `c`: an empty value stands for any."""
    required: dict[str, str] = {}
    for name, _, value in (selector.partition("=") for selector in wanted):
        if value and required.get(name, "") not in ("", value):
            raise HttpError(400, f"conflicting filters for label '{name}': all must match at once")
        required[name] = value or required.get(name, "")
    return required


def has_labels(actual: Mapping[str, str], selectors: Sequence[str]) -> bool:
    """Return whether every `key` or `key=value` selector matches."""
    parts = (selector.partition("=") for selector in selectors)
    return all(name in actual and value in ("", actual[name]) for name, _, value in parts)


def matches(
    wanted: Filters, object_labels: Mapping[str, str], tests: Mapping[str, Callable[[str], bool]]
) -> bool:
    """Return whether all label selectors match, and at least one value of each other filter."""
    return has_labels(object_labels, wanted.get("label", ())) and all(
        any(map(test, wanted[name])) for name, test in tests.items() if name in wanted
    )


def search(pattern: str, text: str) -> bool:
    """Match a filter value that Docker treats as a regular expression."""
    try:
        return pattern == text or bool(re.search(pattern, text))
    except re.error as error:
        raise HttpError(400, f"invalid filter pattern {pattern!r}: {error}") from error


def check_choices(wanted: Filters, name: str, choices: Sequence[str]) -> None:
    for value in wanted.get(name, ()):
        if value not in choices:
            raise HttpError(400, f"invalid filter '{name}={value}': use {', '.join(choices)}")


def boolean_filter(wanted: Filters, name: str) -> bool | None:
    """Return the value of a boolean filter, or None if it is absent."""
    values = {is_true({name: value}, name) for value in wanted.get(name, ())}
    if len(values) > 1:
        raise HttpError(400, f"invalid filter '{name}': cannot be both true and false")
    return values.pop() if values else None
