"""Substitute environment variables in the values of a Compose file.

$NAME, ${NAME}      The value, or an empty string if the variable is unset.
${NAME-default}     `default` if the variable is unset.
${NAME+other}       `other` if the variable is set, and an empty string otherwise.
${NAME?message}     An error with `message` if the variable is unset.
$$                  A literal dollar sign.

With a colon (`:-`, `:+`, `:?`), an empty variable is treated as unset.

Defaults can be nested, as in `${A:-${B:-c}}`. As in Docker stacks, a default that contains no `${`
is literal. With `as_compose`, `$NAME` and `$$` apply there too, unless the default has another `$`:
`${HASH:-$2y$10$abc}` always preserves the hash.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from swarmd.api.runtime.expansion import MAX_DEPTH, uses_operand
from swarmd.common import masking
from swarmd.ctl.compose.errors import ComposeError, KeyPath

_NAME: Final = "[_a-zA-Z][_a-zA-Z0-9]*"
_VARIABLE: Final = re.compile(rf"\$(?:(\$)|({_NAME})|\{{({_NAME})(?:\}}|(:?[-?+])))?", re.ASCII)
_ONLY_VARIABLES: Final = re.compile(rf"(?:[^$]|\$\$|\${_NAME})*+", re.ASCII)
_BRACE: Final = re.compile(r"\$\{|\}")
_QUOTED: Final = re.compile(r"""(?<!\w)(['"])((?:\\.|[^\\])*?)\1""")


Unset = list[tuple[str, KeyPath]]
"""The unset variables, with the key path of each use."""


class Interpolated(str):
    """A string produced by substitution, which validators may convert to a number or boolean."""

    __slots__ = ()


def interpolate(
    value: Any,
    environment: Mapping[str, str],
    unset: Unset | None = None,
    key_path: KeyPath = (),
    *,
    as_compose: bool = False,
) -> Any:
    """Substitute variables recursively in values, but not in keys, or raise ComposeError.

    Each use of an unset variable without a default is appended to `unset`.
    """
    if isinstance(value, str):
        result = substitute(value, environment, unset, key_path, as_compose=as_compose)
        return value if result == value else Interpolated(result)
    if isinstance(value, dict):
        return {
            key: interpolate(item, environment, unset, (*key_path, key), as_compose=as_compose)
            for key, item in value.items()
        }
    if isinstance(value, list):
        return [
            interpolate(item, environment, unset, (*key_path, i), as_compose=as_compose)
            for i, item in enumerate(value)
        ]
    return value


def substitute(
    text: str,
    environment: Mapping[str, str],
    unset: Unset | None = None,
    key_path: KeyPath = (),
    *,
    as_compose: bool = False,
) -> str:
    """Expand one string. Raise ComposeError for a stray `$` or an unset required variable."""
    parts, position = [], 0
    while match := _VARIABLE.search(text, position):
        parts.append(text[position : match.start()])
        position = match.end()
        escaped, plain, braced, operator = match.groups()
        name, operand = plain or braced, ""
        if operator:
            end = _find_closing_brace(text, position, key_path)
            operand, position = text[position:end], end + 1
        if not escaped and (not name or position > len(text)):
            reason = f"invalid variable syntax at character {match.start() + 1}"
            raise ComposeError(f"{reason}; write $$ for a literal $", key_path)
        if escaped:
            parts.append("$")
        elif uses_operand(operator, environment.get(name)):
            if "${" in operand or (as_compose and _ONLY_VARIABLES.fullmatch(operand)):
                operand = substitute(operand, environment, unset, key_path, as_compose=as_compose)
            if operator.endswith("?"):
                detail = f": {operand}" if operand else ""
                raise ComposeError(f"the variable {name} must be set{detail}", key_path)
            parts.append(operand)
        elif not (operator and operator.endswith("+")):
            if unset is not None and not operator and name not in environment:
                unset.append((name, key_path))
            parts.append(environment.get(name, ""))
    return "".join((*parts, text[position:]))


def placeholders(
    document: Any, key_path: KeyPath, environment: Mapping[str, str]
) -> dict[str, str]:
    """Map the value of each variable that is used at or below a key path to its `${NAME}`."""
    for key in key_path:
        if not isinstance(document, dict) or key not in document:
            break  # the short syntax and merged lists have other paths than the canonical form
        document = document[key]
    names = (match[2] or match[3] or "" for match in _VARIABLE.finditer(str(document)))
    return {environment[name]: f"${{{name}}}" for name in names if name in environment}


def hide(message: str, references: Mapping[str, str]) -> str:
    """Replace substituted values in a message, which may quote only a part of one."""

    def hide_part(quoted: re.Match[str]) -> str:
        size, text = masking.MIN_VALUE_CHARS, quoted[2]
        parts = [text[start : start + size] for start in range(len(text) - size + 1)]
        for value, reference in references.items():
            if any(part in value for part in parts):
                return f"{quoted[1]}{reference}{quoted[1]}"
        return quoted[0]

    return _QUOTED.sub(hide_part, masking.replace_values(message, references))


def _find_closing_brace(text: str, start: int, key_path: KeyPath) -> int:
    """Return the index of the matching closing brace, or the text's length if there is none."""
    depth = 1
    for brace in _BRACE.finditer(text, start):
        depth += 1 if brace[0] == "${" else -1
        if not depth:
            return brace.start()
        if depth > MAX_DEPTH:
            raise ComposeError(f"variables are nested more than {MAX_DEPTH} deep", key_path)
    return len(text)
