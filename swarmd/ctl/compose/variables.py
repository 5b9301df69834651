"""${NAME} in a compose file's values, filled in from the environment (pure).

$NAME  ${NAME}           its value; nothing where it is not set
${NAME:-default}         … the default where it is not set, or empty
${NAME-default}          … the default where it is not set
${NAME:+other}  ${NAME+other}    the other text where it has a value; nothing in those two cases
${NAME:?why}  ${NAME?why}    … an error that says why, in the same two cases
$$                       a dollar sign

A default may hold variables: ${A:-${B:-c}}. Without a `${` it is text as it stands, as for Docker's
stacks: `${HASH:-$2y$10$abc}` is that hash.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt

_NAME: Final = "[_a-zA-Z][_a-zA-Z0-9]*"
_VARIABLE: Final = re.compile(rf"\$(?:(\$)|({_NAME})|\{{({_NAME})(?:\}}|(:?[-?+])))?", re.ASCII)
_BRACE: Final = re.compile(r"\$\{|\}")
_MOST_DEPTH: Final = 16


Unset = list[tuple[str, KeyPath]]
"""Unset variables, each with a place that uses it."""


class Interpolated(str):
    """Text that came from a variable: it may stand for a number, or for true or false."""

    __slots__ = ()


def interpolate(
    value: Any, environment: Mapping[str, str], unset: Unset | None = None, place: KeyPath = ()
) -> Any:
    """Replace the variables in a value, but not in keys; raises ComposeError.

    `unset` gets each place where nothing stands for a variable that is not set.
    """
    if isinstance(value, str):
        filled = substitute(value, environment, unset, place)
        return value if filled == value else Interpolated(filled)
    if isinstance(value, dict):
        return {
            key: interpolate(one, environment, unset, (*place, key)) for key, one in value.items()
        }
    if isinstance(value, list):
        return [interpolate(one, environment, unset, (*place, i)) for i, one in enumerate(value)]
    return value


def substitute(
    text: str, environment: Mapping[str, str], unset: Unset | None = None, place: KeyPath = ()
) -> str:
    """Fill in one text; raises ComposeError for a stray `$` or a missing required variable."""
    found, at = [], 0
    while match := _VARIABLE.search(text, at):
        found.append(text[at : match.start()])
        at = match.end()
        escaped, plain, braced, operator = match.groups()
        name, rest = plain or braced, ""
        if operator:
            end = _end(text, at, place)
            rest, at = text[at:end], end + 1
        if not escaped and (not name or at > len(text)):
            near = excerpt(text[match.start() : match.start() + 30])
            raise ComposeError(f"no variable begins at {near!r}; write $$ for a $ itself", place)
        if escaped:
            found.append("$")
        elif _takes_rest(operator, environment.get(name)):
            if "${" in rest:
                rest = substitute(rest, environment, unset, place)
            if operator.endswith("?"):
                why = f": {rest}" if rest else ""
                raise ComposeError(f"the variable {name} has to be set{why}", place)
            found.append(rest)
        elif not (operator and operator.endswith("+")):
            if unset is not None and not operator and name not in environment:
                unset.append((name, place))
            found.append(environment.get(name, ""))
    return "".join((*found, text[at:]))


def _end(text: str, start: int, place: KeyPath) -> int:
    """Position of the matching closing brace; the end of the text if there is none."""
    depth = 1
    for brace in _BRACE.finditer(text, start):
        depth += 1 if brace[0] == "${" else -1
        if not depth:
            return brace.start()
        if depth > _MOST_DEPTH:
            raise ComposeError(f"variables are nested more than {_MOST_DEPTH} deep", place)
    return len(text)


def _takes_rest(operator: str | None, value: str | None) -> bool:
    """Whether to use the text after the operator instead of the variable's value."""
    if not operator:
        return False
    is_missing = not value if operator.startswith(":") else value is None
    return is_missing != operator.endswith("+")
