"""Built-in template functions. Invalid arguments raise standard Python exceptions."""

import inspect
import re
from collections.abc import Callable, Mapping
from typing import Final
from urllib.parse import quote_plus

from swarmd.rules.templates.printf import printf
from swarmd.rules.templates.values import Struct, kind_of, raw, to_string, truth, weight

Function = Callable[..., object]

# The exceptions that functions raise for invalid arguments.
MISUSE: Final = (TypeError, ValueError, LookupError, AttributeError, OverflowError)
_JS_SPECIAL: Final = re.compile(r"[\x00-\x1f\\'\"<>&=]|[^\x00-\x7f]")
_MAX_LENGTH: Final = 8_000_000
_LOOKUP_FUNCTIONS: Final = frozenset({"and", "index", "len", "not", "or"})


def cost(name: str, arguments: list[object]) -> int:
    """Return the number of characters that a call reads. Lookups do not read the whole map."""
    if name in _LOOKUP_FUNCTIONS:
        return sum(len(argument) for argument in arguments if isinstance(argument, str))
    return sum(map(weight, arguments))


def check_argument_count(name: str, function: Function, got: int) -> str:
    """Return an error message if the number of arguments is wrong, or "" otherwise."""
    parameters = inspect.signature(function).parameters.values()
    required = sum(
        param.kind is not param.VAR_POSITIONAL and param.default is param.empty
        for param in parameters
    )
    is_variadic = any(param.kind is param.VAR_POSITIONAL for param in parameters)
    if required <= got and (is_variadic or got <= len(parameters)):
        return ""
    at_least = "at least " if is_variadic or len(parameters) != required else ""
    return f"wrong number of args for {name}: want {at_least}{required} got {got}"


def _length(value: object) -> int:
    if isinstance(value, str):
        return len(raw(value))
    if isinstance(value, dict | list):
        return len(value)
    raise TypeError(f"len of type {kind_of(value)}")


def _index(value: object, *keys: object) -> object:
    for key in keys:
        value = _item(value, key)
    return value


def _item(value: object, key: object) -> object:
    """Return an element by key or index. As in Go, a missing key yields an empty value."""
    if isinstance(value, dict) and isinstance(key, str):
        return value.get(key, "")
    if isinstance(value, list) and type(key) is int and 0 <= key < len(value):
        item: object = value[key]
        return item
    if not isinstance(value, str) or type(key) is not int:
        raise TypeError(f"can't index item of type {kind_of(value)}")
    octets = raw(value)
    if not 0 <= key < len(octets):
        raise IndexError(f"index out of range: {key}")
    return octets[key]


def _slice(value: object, start: int = 0, end: int | None = None) -> str:
    if not isinstance(value, str):
        raise TypeError(f"can't slice item of type {kind_of(value)}")
    octets = raw(value)
    stop = len(octets) if end is None else end
    if not 0 <= start <= stop <= len(octets):
        raise IndexError("index out of range")
    return octets[start:stop].decode(errors="surrogateescape")


def _equal(first: object, *others: object) -> bool:
    if not others:
        raise TypeError("missing argument for comparison")
    for value in (first, *others):
        if isinstance(value, dict | Struct):
            raise TypeError(f"non-comparable type {kind_of(value)}")
        if kind_of(first) != kind_of(value):
            raise TypeError("incompatible types for comparison")
    return first in others


def _less(left: object, right: object) -> bool:
    if isinstance(left, str) and isinstance(right, str):
        return left < right
    if type(left) is type(right) and kind_of(left) in ("int", "float64"):
        return bool(left < right)  # type: ignore[operator]
    raise TypeError("incompatible types for comparison")


def _add(first: object, second: object) -> int:
    """Add two integers. Either may be a string of digits, as `.Task.Slot` is."""
    for value in (first, second):
        if not re.fullmatch(r"-?[0-9]{1,18}", str(value)):
            raise ValueError(f"{to_string(value)!r} is not an integer of at most 18 digits")
    return int(str(first)) + int(str(second))


def _join(separator: object, *parts: object) -> str:
    texts = [part for part in (separator, *parts) if isinstance(part, str)]
    if len(texts) <= len(parts):
        invalid = next(part for part in (separator, *parts) if not isinstance(part, str))
        raise TypeError(f"wrong type for value; expected string; got {kind_of(invalid)}")
    if len(texts[0]) * len(parts) > _MAX_LENGTH:
        raise ValueError("result is too long")
    return texts[0].join(texts[1:])


def _html(*values: object) -> str:
    text = _print(*values).replace("\0", "\ufffd")
    for char, entity in (("&", "&amp;"), ("'", "&#39;"), ('"', "&#34;"), ("<", "&lt;")):
        text = text.replace(char, entity)
    return text.replace(">", "&gt;")


def _js(*values: object) -> str:
    """Escape text for a quoted JavaScript string."""
    return _JS_SPECIAL.sub(_escape_js, _print(*values))


def _escape_js(match: re.Match[str]) -> str:
    char = match[0]
    if char in "\\'\"":
        return f"\\{char}"
    is_plain = char.isprintable() or "\udc80" <= char <= "\udcff"  # or an invalid UTF-8 byte
    return char if is_plain and char not in "<>&=" else f"\\u{ord(char):04X}"


def _print(*values: object) -> str:
    """Join values as Go's Sprint: with a space between two that are not strings."""
    parts = []
    for index, value in enumerate(values):
        needs_space = (
            index and not isinstance(value, str) and not isinstance(values[index - 1], str)
        )
        parts.append(f" {to_string(value)}" if needs_space else to_string(value))
    return "".join(parts)


# The evaluator short-circuits "and" and "or". These entries only handle a single piped argument.
FUNCTIONS: Final[Mapping[str, Function]] = {
    "and": lambda first, *_: first,
    "or": lambda first, *_: first,
    "not": lambda value: not truth(value),
    "len": _length,
    "index": _index,
    "slice": _slice,
    "eq": _equal,
    "ne": lambda left, right: not _equal(left, right),
    "lt": _less,
    "le": lambda left, right: _less(left, right) or _equal(left, right),
    "gt": lambda left, right: _less(right, left),
    "ge": lambda left, right: not _less(left, right),
    "add": _add,  # not in SwarmKit
    "join": _join,
    "print": _print,
    "println": lambda *values: " ".join(to_string(value) for value in values) + "\n",
    "printf": printf,
    "html": _html,
    "js": _js,
    "urlquery": lambda *values: quote_plus(raw(_print(*values))),
}
