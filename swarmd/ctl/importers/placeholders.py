"""Placeholders for values that are filled in at deployment or when a task starts.

A placeholder consists of letters and digits only, so it survives the quoting and word splitting
of each source format. When the file is written, literal text is escaped and each placeholder
becomes a Compose variable or a task template.
"""

import re
import secrets
from typing import Final

# Random, so that no input can contain a placeholder.
_MARKER: Final = f"X{secrets.token_hex(8)}X"
_VARIABLE: Final = re.compile(f"{_MARKER}V([0-9a-f]+)X")
_TEMPLATE: Final = re.compile(f"{_MARKER}T([0-9a-f]+)X")
_LITERAL_BRACES: Final = re.compile(r"\{\{|\{(?=" + _MARKER + "T)")


def variable(name: str, *, allow_empty: bool = True) -> str:
    """Return a placeholder for a variable that must be set when the stack is deployed."""
    expression = f"{name}?" if allow_empty else f"{name}:?"
    return f"{_MARKER}V{expression.encode().hex()}X"


def template(expression: str) -> str:
    """Return a placeholder for a task template, such as `.Task.Slot`."""
    return f"{_MARKER}T{expression.encode().hex()}X"


HOSTNAME: Final = template(".Node.Hostname")


def variable_names(text: str) -> list[str]:
    """Return the sorted names of the variables in `text`."""
    return sorted({_decode(match).rstrip(":?") for match in _VARIABLE.finditer(text)})


def has_templates(text: str) -> bool:
    return _TEMPLATE.search(text) is not None


def without_templates(text: str, replacement: str) -> str:
    return _TEMPLATE.sub(replacement, text)


def render_templates(text: str) -> str:
    """Escape literal braces and insert the templates."""
    escaped = _LITERAL_BRACES.sub(lambda match: '{{"' + match[0] + '"}}', text)
    return _TEMPLATE.sub(lambda match: "{{" + _decode(match) + "}}", escaped)


def render_variables(text: str) -> str:
    """Escape literal dollar signs and insert the variables."""
    return _VARIABLE.sub(lambda match: "${" + _decode(match) + "}", text.replace("$", "$$"))


def split_variables(text: str) -> list[str]:
    """Split `text` into variable placeholders and the text between them."""
    return [part for part in re.split(f"({_MARKER}V[0-9a-f]+X)", text) if part]


def _decode(match: re.Match[str]) -> str:
    return bytes.fromhex(match[1]).decode()
