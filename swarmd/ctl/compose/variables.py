"""Substitute environment variables in the values of a Compose file.

$NAME, ${NAME}      The value, or an empty string if the variable is unset.
${NAME-default}     `default` if the variable is unset.
${NAME+other}       `other` if the variable is set, and an empty string otherwise.
${NAME?message}     An error with `message` if the variable is unset.
$$                  A literal dollar sign.

With a colon (`:-`, `:+`, `:?`), an empty variable is treated as unset.

Defaults can be nested, as in `${A:-${B:-c}}`. As in Docker stacks, a default that contains no `${`
is literal, and any other `$` is an error. With `as_compose`, such a `$` is literal, and `$NAME` and
`$$` apply in a default too, unless it has another `$`: `${HASH:-$2y$10$abc}` preserves the hash.
"""

import re
from collections.abc import Mapping
from typing import Any, Final

from swarmd.common import masking
from swarmd.ctl.compose.errors import ComposeError, KeyPath
from swarmd.rules.display.words import LITERAL_BRACES
from swarmd.rules.runtime.expansion import MAX_DEPTH, uses_operand

_NAME: Final = "[_a-zA-Z][_a-zA-Z0-9]*"
_VARIABLE: Final = re.compile(rf"\$(?:(\$)|({_NAME})|\{{({_NAME})(?:\}}|(:?[-?+])))?", re.ASCII)
_ONLY_VARIABLES: Final = re.compile(rf"(?:[^$]|\$\$|\${_NAME})*+", re.ASCII)
_BRACE: Final = re.compile(r"\$\{|\}")
_ANY_BRACE: Final = re.compile("[{}]")
_QUOTED: Final = re.compile(r"""(?<!\w)(['"])((?:\\.|[^\\])*?)\1""")


Unset = list[tuple[str, KeyPath]]
"""The unset variables, with the key path of each use."""


class Interpolated(str):
    """A string produced by substitution, which validators may convert to a number or boolean."""

    __slots__ = ()


class Unusable(str):
    """The error of a variable that an env file fails to define. It is raised only on use."""

    __slots__ = ()


def look_up(environment: Mapping[str, str], name: str, key_path: KeyPath) -> str | None:
    """Return the value of a variable, or raise ComposeError if it is unusable."""
    if isinstance(value := environment.get(name), Unusable):
        raise ComposeError(str(value), key_path)
    return value


def escape(text: str) -> str:
    """Return the template for a literal text."""
    return text if isinstance(text, Unusable) else text.replace("{{", LITERAL_BRACES)


def unescape(text: str) -> str:
    return text if isinstance(text, Unusable) else text.replace(LITERAL_BRACES, "{{")


def inserted_chars(text: str, environment: Mapping[str, str]) -> int:
    """Return an upper bound for the growth of a text by substitution."""
    names = filter(None, (match[2] or match[3] for match in _VARIABLE.finditer(text)))
    return sum(len(environment.get(name, "")) for name in names)


def interpolate(
    document: Any,
    environment: Mapping[str, str],
    unset: Unset | None = None,
    *,
    as_compose: bool = False,
    escapes: bool = False,
) -> Any:
    """Substitute variables recursively in values, but not in keys, or raise ComposeError.

    Each use of an unset variable without a default is appended to `unset`. With `escapes`, no
    substituted value becomes a template in a service's environment.
    """

    def visit(value: Any, key_path: KeyPath) -> Any:
        if isinstance(value, dict):
            return {key: visit(item, (*key_path, key)) for key, item in value.items()}
        if isinstance(value, list):
            return [visit(item, (*key_path, index)) for index, item in enumerate(value)]
        if not isinstance(value, str) or "$" not in value:
            return value
        result = substitute(value, environment, unset, key_path, as_compose=as_compose)
        if escapes and key_path[:3:2] == ("services", "environment") and "{{" not in value:
            result = escape(result)
        return Interpolated(result)

    return visit(document, ())


def substitute(
    text: str,
    environment: Mapping[str, str],
    unset: Unset | None = None,
    key_path: KeyPath = (),
    *,
    as_compose: bool = False,
) -> str:
    """Expand one string. Raise ComposeError for invalid syntax or an unset required variable."""
    parts, position = [], 0
    while match := _VARIABLE.search(text, position):
        parts.append(text[position : match.start()])
        position = match.end()
        escaped, plain, braced, operator = match.groups()
        name, operand = plain or braced, ""
        if operator:
            end = _find_closing_brace(text, position, key_path, as_compose=as_compose)
            operand, position = text[position:end], end + 1
        if escaped or (as_compose and not name and not text.startswith("{", position)):
            parts.append("$")
            continue
        if not name or position > len(text):
            reason = f"invalid variable syntax at character {match.start() + 1}"
            raise ComposeError(f"{reason}; write $$ for a literal $", key_path)
        if uses_operand(operator, value := look_up(environment, name, key_path)):
            if "${" in operand or (as_compose and _ONLY_VARIABLES.fullmatch(operand)):
                operand = substitute(operand, environment, unset, key_path, as_compose=as_compose)
            if operator.endswith("?"):
                detail = f": {operand}" if operand else ""
                raise ComposeError(f"the variable {name} must be set{detail}", key_path)
            parts.append(operand)
        elif not (operator and operator.endswith("+")):
            if unset is not None and value is None:
                unset.append((name, key_path))
            parts.append(value or "")
    return "".join((*parts, text[position:]))


def with_location(
    error: ComposeError, file: str, line: int, unset: Unset, references: Mapping[str, str]
) -> ComposeError:
    """Copy the error, adding its location and any unset variables used in the value."""
    names = dict.fromkeys(name for name, location in unset if location == error.key_path)
    reason = "; ".join([error.reason, *(f"{name} is not set" for name in names)])
    return ComposeError(hide(reason, references), error.key_path, file=file, line=line)


def placeholders(
    document: Any, key_path: KeyPath, environment: Mapping[str, str]
) -> dict[str, str]:
    """Map the value of each variable that is used at or below a key path to its `${NAME}`."""
    for key in key_path:
        if not isinstance(document, dict) or key not in document:
            break  # the short syntax and merged lists have other paths than the canonical form
        document = document[key]
    names = (match[2] or match[3] or "" for match in _VARIABLE.finditer(str(document)))
    values = {environment[name]: f"${{{name}}}" for name in names if name in environment}
    return {value: name for value, name in values.items() if not isinstance(value, Unusable)}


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


def _find_closing_brace(text: str, start: int, key_path: KeyPath, *, as_compose: bool) -> int:
    """Return the index of the matching closing brace, or the text's length if there is none."""
    depth = 1
    for brace in (_ANY_BRACE if as_compose else _BRACE).finditer(text, start):
        depth += -1 if brace[0] == "}" else 1
        if not depth:
            return brace.start()
        if depth > MAX_DEPTH:
            raise ComposeError(f"variables are nested more than {MAX_DEPTH} deep", key_path)
    return _find_closing_brace(text, start, key_path, as_compose=False) if as_compose else len(text)
