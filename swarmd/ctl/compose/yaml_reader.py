"""Parse YAML into plain values with line numbers, limiting size, depth and alias expansion.

Values are built directly from parser events to match Docker's behavior. PyYAML's constructor
accepts duplicate keys and follows YAML 1.1, in which `yes` is true, `22:22` is 1342 and
`2020-01-01` is a date.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field, replace
from typing import Any, Final

import yaml

from swarmd.ctl.compose.errors import ComposeError, KeyPath, excerpt
from swarmd.ctl.compose.text import MAX_FILE_BYTES, decode

MAX_VALUES: Final = 200_000
"""The maximum number of values after alias expansion. 1,000 services need about half of it."""
MAX_CHARS: Final = 16 << 20
"""The maximum length of all keys and values after alias expansion."""
MAX_DEPTH: Final = 64
_MAX_NUMBER_LENGTH: Final = 32
_CORE_TAG_PREFIX: Final = "tag:yaml.org,2002:"
_ESCAPE: Final = re.compile(
    r"\\u(?P<high>[dD][89abAB][0-9a-fA-F]{2})\\u(?P<low>[dD][c-fC-F][0-9a-fA-F]{2})|\\."
)
_KNOWN_TAG: Final = re.compile(r"!!(?:binary|map|omap|seq|set|str|timestamp)")
"""The tags that an error can name. Any other may be an unquoted password."""
_RESET: Final = "!reset"
_MERGE_TAGS: Final = (_RESET, "!override")
_Parser: Final = getattr(yaml, "CSafeLoader", yaml.SafeLoader)

_NULL: Final = frozenset({"", "~", "null", "Null", "NULL"})
_BOOLS: Final = {"true": True, "True": True, "TRUE": True} | dict.fromkeys(
    ("false", "False", "FALSE"), False
)
_INT: Final = re.compile(
    r"([-+]?)(?:0b([01_]+)|0o([0-7_]+)|0x([0-9a-fA-F_]+)|0([0-7_]+)|([0-9_]+))"
)
_BASES: Final = (2, 8, 16, 8, 10)
_FLOAT: Final = re.compile(r"[-+]?(?:\.[0-9]+|[0-9]+(?:\.[0-9]*)?)(?:[eE][-+]?[0-9]+)?")
_SPECIAL: Final = re.compile(r"[-+]?\.(?:inf|Inf|INF)|\.(?:nan|NaN|NAN)")


@dataclass(frozen=True, slots=True)
class Document:
    """A parsed file, with the line on which each value starts."""

    name: str
    value: Any
    lines: dict[KeyPath, int] = field(default_factory=dict)
    replaced: list[KeyPath] = field(default_factory=list)
    """The keys with `!reset` or `!override`, whose values in earlier files do not apply."""

    def nearest(self, key_path: KeyPath) -> KeyPath:
        """Return the longest prefix of the key path that exists in the file."""
        while key_path and key_path not in self.lines:
            key_path = key_path[:-1]
        return key_path

    def line(self, key_path: KeyPath) -> int:
        """Return the line of the value, or of its closest existing ancestor."""
        return self.lines.get(self.nearest(key_path), 0)


@dataclass(slots=True)
class _Node:
    """A YAML node. A scalar has `value`, a list has `items`, and a mapping also has `keys`."""

    line: int
    value: Any = None
    keys: list["_Node"] | None = None
    items: list["_Node"] | None = None
    merge_tag: str = ""
    size: int = 1
    """The number of values in this subtree after alias expansion."""
    chars: int = 0
    """Their total length."""


def read(name: str, data: bytes) -> Document:
    """Parse a file. Raise ComposeError with the line and column of a syntax error."""
    if len(data) > MAX_FILE_BYTES:
        limit = MAX_FILE_BYTES >> 20
        raise ComposeError(f"is too long: the limit for a Compose file is {limit} MiB", file=name)
    text = decode(name, data)
    try:
        root = _parse_root(text)
    except yaml.MarkedYAMLError as error:
        raise ComposeError(_describe_syntax_error(error, text), file=name) from error
    except yaml.YAMLError as error:
        raise ComposeError(f"invalid YAML: {str(error).splitlines()[0]}", file=name) from error
    except _DocumentError as error:
        raise ComposeError(error.reason, file=name, line=error.line) from error
    document = Document(name, None)
    try:
        return replace(document, value=_to_python(root, (), document))
    except _DocumentError as error:
        raise ComposeError(error.reason, file=name, line=error.line) from error


def _parse_root(text: str) -> _Node:
    """Parse the text, retrying with JSON surrogate pairs joined, because PyYAML rejects them."""
    try:
        return _Composer(yaml.parse(text, Loader=_Parser)).read_document()
    except yaml.MarkedYAMLError:
        repaired = _ESCAPE.sub(_join_surrogates, text)
        if repaired == text:
            raise
    return _Composer(yaml.parse(repaired, Loader=_Parser)).read_document()


def _join_surrogates(match: re.Match[str]) -> str:
    if not match["high"]:
        return match[0]
    surrogates = bytes.fromhex(match["high"] + match["low"])
    return surrogates.decode("utf-16-be")


def _describe_syntax_error(error: yaml.MarkedYAMLError, text: str) -> str:
    mark = error.problem_mark or error.context_mark
    if mark is None:
        return f"invalid YAML: {error.problem or error.context}"
    if "nesting" in (error.problem or ""):  # newer parsers enforce their own depth limit
        return f"is nested more than {MAX_DEPTH} deep"
    lines = text.split("\n")
    prefix = lines[mark.line][: mark.column + 1] if mark.line < len(lines) else ""
    position = f"line {mark.line + 1}, column {mark.column + 1}"
    if any(line.strip().startswith("```") for line in lines[:1]):
        return f"invalid YAML: {position}: remove the Markdown code fence (```) around the file"
    # Without a plain space after the colon, the parser only fails on the following line.
    previous_line = lines[mark.line - 1] if mark.line else ""
    for number, content in ((mark.line + 1, prefix), (mark.line, previous_line)):
        if "\xa0" in content:
            position = f"line {number}, column {content.index(chr(0xA0)) + 1}"
            return (
                f"invalid YAML: {position}: found a no-break space; replace it with a normal space"
            )
    if "\t" in prefix and not prefix.strip():
        return f"invalid YAML: {position}: found a tab; indent with spaces"
    return f"invalid YAML: {position}: {error.problem or error.context}"


class _DocumentError(Exception):
    """YAML that is syntactically valid but not allowed in a Compose file."""

    def __init__(self, reason: str, line: int) -> None:
        super().__init__(reason)
        self.reason = reason
        self.line = line


class _Composer:
    """A builder of node trees from parser events. An alias shares the node of its anchor."""

    def __init__(self, events: Iterator[Any]) -> None:
        self._events = events
        self._anchors: dict[str, _Node] = {}
        self._depth = 0
        self._node_count = 0

    def read_document(self) -> _Node:
        next(self._events)  # StreamStartEvent
        event = next(self._events)
        if isinstance(event, yaml.StreamEndEvent):
            raise _DocumentError("is empty", 0)
        root = self._read_node(next(self._events))
        next(self._events)  # DocumentEndEvent
        event = next(self._events)
        if not isinstance(event, yaml.StreamEndEvent):
            raise _DocumentError("contains more than one document", event.start_mark.line + 1)
        return root

    def _read_node(self, event: Any) -> _Node:
        line = event.start_mark.line + 1
        if isinstance(event, yaml.AliasEvent):
            return self._resolve_alias(event.anchor, line)
        self._node_count += 1
        if self._node_count > MAX_VALUES:
            raise _DocumentError(f"has more than {MAX_VALUES} values", line)
        node = _Node(line)
        if event.tag in _MERGE_TAGS:  # The value has the type that it would have without the tag.
            node.merge_tag, event.tag = event.tag, None
            event.implicit = (not getattr(event, "style", None), False)
        if isinstance(event, yaml.ScalarEvent):
            node.value, node.chars = _read_scalar(event, line), len(event.value)
        else:
            self._read_collection(event, node)
        if event.anchor is not None:
            self._anchors[event.anchor] = node
        return node

    def _resolve_alias(self, anchor: str | None, line: int) -> _Node:
        if anchor is None or anchor not in self._anchors:
            raise _DocumentError(
                "undefined anchor: define it, or quote a value that starts with *", line
            )
        return self._anchors[anchor]

    def _read_collection(self, event: Any, node: _Node) -> None:
        _check_tag(event, ("map",) if isinstance(event, yaml.MappingStartEvent) else ("seq",))
        self._depth += 1
        if self._depth > MAX_DEPTH:
            raise _DocumentError(f"is nested more than {MAX_DEPTH} deep", node.line)
        children = list(self._read_children())
        self._depth -= 1
        node.size = 1 + sum(child.size for child in children)
        if node.size > MAX_VALUES:
            raise _DocumentError(
                f"has more than {MAX_VALUES} values after alias expansion", node.line
            )
        node.chars = sum(child.chars for child in children)
        if node.chars > MAX_CHARS:
            reason = f"is larger than {MAX_CHARS >> 20} MiB after alias expansion"
            raise _DocumentError(reason, node.line)
        if isinstance(event, yaml.MappingStartEvent):
            node.keys, node.items = children[::2], children[1::2]
        else:
            node.items = children

    def _read_children(self) -> Iterator[_Node]:
        for event in self._events:
            if isinstance(event, yaml.CollectionEndEvent):
                return
            yield self._read_node(event)


def _read_scalar(event: Any, line: int) -> Any:
    _check_tag(event, ("str", "int", "float", "bool", "null"))
    tag = event.tag.removeprefix(_CORE_TAG_PREFIX) if event.tag not in (None, "!") else ""
    if tag == "str" or (not tag and not event.implicit[0]):
        return event.value
    value = resolve_scalar(event.value)
    kinds = {"int": int, "float": float, "bool": bool, "null": type(None)}
    if tag and type(value) is not kinds[tag]:
        raise _DocumentError(f"the value does not match its tag !!{tag}", line)
    return value


def _check_tag(event: Any, allowed: tuple[str, ...]) -> None:
    if event.tag not in (None, "!", *(_CORE_TAG_PREFIX + name for name in allowed)):
        tag = event.tag.replace(_CORE_TAG_PREFIX, "!!")
        name = f" {tag}" if _KNOWN_TAG.fullmatch(tag) else ": quote a value that starts with !"
        raise _DocumentError(f"unsupported tag{name}", event.start_mark.line + 1)


class Octal(int):
    """An integer that the file writes in octal, such as a umask."""

    BASE: Final = 8


def resolve_scalar(text: str) -> Any:
    """Resolve a plain scalar with the YAML 1.2 core schema, but read a leading zero as octal."""
    if text in _NULL:
        return None
    if text in _BOOLS:
        return _BOOLS[text]
    if len(text) <= _MAX_NUMBER_LENGTH:
        if match := _INT.fullmatch(text):
            return _parse_integer(match, text)
        if _FLOAT.fullmatch(text):
            return float(text)
        if _SPECIAL.fullmatch(text):
            return float(text.replace(".", "", 1))
    return text


def _parse_integer(match: re.Match[str], text: str) -> int | str:
    digits, base = next(
        (group, base) for group, base in zip(match.groups()[1:], _BASES, strict=True) if group
    )
    digits = digits.replace("_", "")
    kind = Octal if base == Octal.BASE else int
    return kind(match[1] + digits, base) if digits else text


def _to_python(node: _Node, key_path: KeyPath, document: Document) -> Any:
    """Convert a node to plain values, expanding aliases and recording lines and tags."""
    document.lines[key_path] = node.line
    if node.items is None:
        return node.value
    if node.keys is None:
        items = (child for child in node.items if child.merge_tag != _RESET)
        return [_to_python(child, (*key_path, i), document) for i, child in enumerate(items)]
    children: dict[str, _Node] = {}
    merged: list[_Node] = []
    for key, child in zip(node.keys, node.items, strict=True):
        if key.value == "<<" and key.items is None:
            merged.append(child)
            continue
        name = _key_name(key)
        if name in children:
            raise _DocumentError(f"duplicate key {excerpt(name)!r}", key.line)
        children[name] = child
    for name, child in _merged_entries(merged):
        children.setdefault(name, child)
    document.replaced.extend((*key_path, name) for name in children if children[name].merge_tag)
    return {
        name: _to_python(child, (*key_path, name), document)
        for name, child in children.items()
        if child.merge_tag != _RESET
    }


def _key_name(key: _Node) -> str:
    if key.items is not None or not isinstance(key.value, str):
        description = "a list or mapping" if key.items is not None else repr(key.value)
        raise _DocumentError(f"{description} is not a valid key: put it in quotes", key.line)
    return key.value


def _merged_entries(sources: list[_Node]) -> Iterator[tuple[str, _Node]]:
    """Yield the entries of the mappings merged with `<<`, in order of precedence."""
    for source in sources:
        for mapping in [source] if source.keys is not None else source.items or [source]:
            if mapping.keys is None or mapping.items is None:
                raise _DocumentError("<< takes a mapping, or a list of mappings", mapping.line)
            entries = [(key, item) for key, item in zip(mapping.keys, mapping.items, strict=True)]
            yield from ((_key_name(key), item) for key, item in entries if key.value != "<<")
            yield from _merged_entries([item for key, item in entries if key.value == "<<"])
