"""Hide credentials and the values of variables in text that is displayed or leaves the cluster."""

import re
from collections.abc import Iterable, Mapping
from typing import Final

MASK: Final = "***"
MIN_VALUE_CHARS: Final = 6
"""Shorter values, such as `1` or `false`, occur in unrelated text too often to be replaced."""
# The first form is a password with unescaped characters, which a URL parser would take for a port.
# `[USER@]` is the placeholder in usage texts.
_USERINFO: Final = re.compile(
    r"://(?!\[USER@\])"
    r"(?:[^\s/:\[]*:(?!//|[0-9]+(?:[/?#\s\"',:]|$))(?:(?!://).){0,4096}|[^\s/?#]*)@(?!sha256:)"
)
_URL: Final = re.compile(r"://\S+")
_QUERY: Final = re.compile(r"\?.+?(?=#|@sha256:|[\"'),:;]{0,3}$)")
_CLUSTER_KEY: Final = re.compile(r"\b(SWM(?:TKN|KEY)-[0-9]-)[\w+/-]{8,}")
_ASSIGNMENT: Final = re.compile(r"((?:passw(?:or)?d|token)=)[^\s,'\"]+", re.IGNORECASE)
_SENSITIVE_NAME: Final = re.compile(
    r"(?:pass(?:word|wd|phrase)?|token|secret|credentials?|key|auth\.users)$", re.IGNORECASE
)
_NAME: Final = re.compile(r"[\w.-]*")


def hide_credentials(text: str) -> str:
    """Hide the user information and queries of URLs, join tokens and `password=` options."""
    text = _USERINFO.sub(f"://{MASK}@", text)
    text = _URL.sub(lambda url: _QUERY.sub(f"?{MASK}", url[0]), text)
    return _ASSIGNMENT.sub(rf"\1{MASK}", _CLUSTER_KEY.sub(rf"\1{MASK}", text))


def is_sensitive(name: str) -> bool:
    """Return whether the name of a label or driver option suggests that it has a credential."""
    return not name.startswith("swarmd.") and _SENSITIVE_NAME.search(name) is not None


def variable_name(entry: str) -> str:
    """Return the name in `NAME=VALUE`, without the value of a mistyped `NAME: VALUE`."""
    name = entry.partition("=")[0]
    valid: str = _NAME.findall(name)[0]
    return name if name == valid else valid + MASK


def hide_values(text: str, environment: Iterable[str]) -> str:
    """Hide the values of `NAME=VALUE` entries."""
    return replace_values(text, {entry.partition("=")[2]: MASK for entry in environment})


def replace_values(text: str, placeholders: Mapping[str, str]) -> str:
    """Replace each value with its placeholder, also if it is quoted for Python or a shell."""
    for value in sorted(placeholders, key=len, reverse=True):
        if len(value) >= MIN_VALUE_CHARS:
            for form in (value, repr(value)[1:-1], value.replace("'", "'\"'\"'")):
                text = text.replace(form, placeholders[value])
    return text
