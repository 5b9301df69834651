"""Parse query parameters and filters as Docker does. Invalid input raises HttpError."""

import json
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Any, Final

from workers.web.http.messages import HttpError

Filters = Mapping[str, Sequence[str]]
_UNSET: Final = frozenset({"", "0", "no", "false", "none"})
_TRUE: Final = frozenset({"1", "t", "T", "TRUE", "true", "True"})
_FALSE: Final = frozenset({"0", "f", "F", "FALSE", "false", "False"})
_MAX_UINT64: Final = (1 << 64) - 1


class TrackedQuery(Mapping[str, str]):
    """Query parameters that record which of them a handler has read."""

    def __init__(self, values: Mapping[str, str]) -> None:
        self._parse_values = values
        self.unread = {name for name, value in values.items() if value}

    def __getitem__(self, name: str) -> str:
        self.unread.discard(name)
        return self._parse_values[name]

    def __iter__(self) -> Iterator[str]:
        return iter(self._parse_values)

    def __len__(self) -> int:
        return len(self._parse_values)


def parse_integer(query: Mapping[str, str], name: str) -> int | None:
    text = query.get(name, "")
    if text and not re.fullmatch(r"-?[0-9]{1,10}", text):
        raise HttpError(400, f"invalid value for {name}: {text!r} is not an integer")
    return int(text) if text else None


def is_set(query: Mapping[str, str], name: str) -> bool:
    """Parse a lenient boolean: anything other than "", 0, no, false or none is true."""
    return query.get(name, "").strip().lower() not in _UNSET


def is_true(query: Mapping[str, str], name: str) -> bool:
    """Parse a strict boolean, as Go's strconv.ParseBool does."""
    text = query.get(name, "")
    if text and text not in _TRUE | _FALSE:
        raise HttpError(
            400,
            f'invalid value for {name}: strconv.ParseBool: parsing "{text}": invalid syntax',
        )
    return text in _TRUE


def parse_version(query: Mapping[str, str], kind: str) -> int:
    """Parse the object version that an update is based on."""
    text = query.get("version", "")
    error = "" if text.isascii() and text.isdigit() else "invalid syntax"
    if not error and int(text) > _MAX_UINT64:
        error = "value out of range"
    if error:
        raise HttpError(
            400, f"invalid {kind} version '{text}': strconv.ParseUint: parsing \"{text}\": {error}"
        )
    return int(text)


def parse_filters(query: Mapping[str, str], supported: Collection[str]) -> Filters:
    """Parse the `filters` parameter into a list of values for each filter name.

    Current clients send {"name": {"web": true}}, and older ones send {"name": ["web"]}.
    """
    text = query.get("filters", "")
    if not text.strip():
        return {}
    try:
        data = json.loads(text)
    except (ValueError, RecursionError):
        data = ()
    if data is None:
        return {}
    if not isinstance(data, dict):
        raise HttpError(400, "invalid filter")
    filters = {name: _parse_values(value) for name, value in data.items()}
    for name in filters:
        if name not in supported:
            raise HttpError(400, f"invalid filter '{name}'")
    return {name: values for name, values in filters.items() if values}


def _parse_values(data: Any) -> list[str]:
    if isinstance(data, dict):
        return list(data)  # a set of values: Docker does not read the booleans
    if isinstance(data, list) and all(isinstance(value, str) for value in data):
        return data
    raise HttpError(400, "invalid filter")


def parse_labels(selectors: Sequence[str]) -> dict[str, str]:
    """Convert `key` and `key=value` selectors to a SwarmKit filter, in which "" is any value."""
    required: dict[str, str] = {}
    for name, _, value in (selector.partition("=") for selector in selectors):
        if value and required.get(name, "") not in ("", value):
            raise HttpError(400, f"conflicting filters for label '{name}': all must match at once")
        required[name] = value or required.get(name, "")
    return required


def has_labels(actual: Mapping[str, str], selectors: Sequence[str]) -> bool:
    """Return whether every `key` or `key=value` selector matches."""
    parts = (selector.partition("=") for selector in selectors)
    return all(name in actual and value in ("", actual[name]) for name, _, value in parts)


def matches(
    filters: Filters, object_labels: Mapping[str, str], tests: Mapping[str, Callable[[str], bool]]
) -> bool:
    """Return whether all label selectors match, and at least one value of each other filter."""
    return has_labels(object_labels, filters.get("label", ())) and all(
        any(map(test, filters[name])) for name, test in tests.items() if name in filters
    )


def search(pattern: str, text: str) -> bool:
    """Match a filter value that Docker treats as a regular expression."""
    try:
        return pattern == text or bool(re.search(pattern, text))
    except re.error as error:
        raise HttpError(400, f"invalid filter pattern {pattern!r}: {error}") from error


def check_choices(filters: Filters, name: str, choices: Sequence[str]) -> None:
    for value in filters.get(name, ()):
        if value not in choices:
            raise HttpError(400, f"invalid filter '{name}={value}': use {', '.join(choices)}")


def boolean_filter(filters: Filters, name: str) -> bool | None:
    """Return the value of a boolean filter, or None if it is absent."""
    values = {is_true({name: value}, name) for value in filters.get(name, ())}
    if len(values) > 1:
        raise HttpError(400, f"invalid filter '{name}': cannot be both true and false")
    return values.pop() if values else None
