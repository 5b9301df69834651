"""Parsing of number, string and character literals."""

import math
import re
from typing import Final

from swarmd.rules.templates.lexer import Action, Token

_HEX: Final = "[0-9a-fA-F]"
_ESCAPE: Final = re.compile(rf"\\(?:x{_HEX}{{2}}|u{_HEX}{{4}}|U{_HEX}{{8}}|[0-7]{{3}}|.)")
_MAX_CODE_POINT: Final = 0x10FFFF
_SURROGATES: Final = range(0xD800, 0xE000)
_PLAIN_ESCAPES: Final = dict(zip("ntrabfv\\'\"", "\n\t\r\a\b\f\v\\'\"", strict=True))
_INT64_RANGE: Final = range(-(2**63), 2**63)
_LEGACY_OCTAL: Final = re.compile(r"^([+-]?)0([0-7]+)$")
_DECIMAL_INTEGER: Final = re.compile(r"[+-]?\d+")


def literal(action: Action, token: Token) -> object:
    """Return the value of a literal token, or raise TemplateError if it is malformed."""
    if token.kind == "number":
        return _parse_number(action, token.text)
    if token.text[0] == "`":
        return token.text[1:-1]
    text = _ESCAPE.sub(lambda match: _unescape(action, match[0]), token.text[1:-1])
    if token.kind == "string":
        return text
    if len(text) != 1:
        raise action.error(f"malformed character constant: {token.text}")
    return ord(text)


def _parse_number(action: Action, text: str) -> int | float:
    if (integer := _parse_integer(text)) is not None:
        if integer not in _INT64_RANGE:
            raise action.error(f'integer overflow: "{text}"')
        return integer
    try:
        number = float(text)
    except ValueError:
        number = math.inf
    if math.isinf(number) or _DECIMAL_INTEGER.fullmatch(text):
        raise action.error(f'bad number syntax: "{text}"')
    return number


def _parse_integer(text: str) -> int | None:
    try:
        return int(_LEGACY_OCTAL.sub(r"\g<1>0o\2", text), 0)
    except ValueError:
        return None


def _unescape(action: Action, escape: str) -> str:
    code = escape[1:]
    if code[0] in "xuU" and len(code) > 1:
        return _decode_code_point(action, int(code[1:], 16))
    if len(code) > 1:
        return _decode_code_point(action, int(code, 8))
    if code not in _PLAIN_ESCAPES:
        raise action.error(f"invalid escape {escape}")
    return _PLAIN_ESCAPES[code]


def _decode_code_point(action: Action, number: int) -> str:
    if number > _MAX_CODE_POINT or number in _SURROGATES:
        raise action.error(f"U+{number:04X} is not a valid character")
    return chr(number)
