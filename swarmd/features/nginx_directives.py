"""Parse an include file of the proxy, and find the lines that nginx accepts but does not apply.

nginx itself checks the syntax, so any text is parsed without an error.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, field
from typing import Final

SERVICE_VARIABLE: Final = re.compile(r"\$\{?swarmd_service\b")
_TOKEN: Final = re.compile(
    r"""#[^\n]*|"(?:\\.|[^"\\])*"|'(?:\\.|[^'\\])*'|[;{}]|(?:\\.|\$\{|[^\s;{])+""", re.DOTALL
)
_FIXED_PATH: Final = re.compile(SERVICE_VARIABLE.pattern + r"\}?(/[^$]*)$")
_DELIMITERS: Final = {";", "{", "}"}
_MAX_DEPTH: Final = 20
_CONNECTION_SETTINGS: Final = {"proxy_bind", "proxy_connect_timeout", "proxy_socket_keepalive"}
_HANDSHAKE_SETTINGS: Final = {"ssl_ecdh_curve", "ssl_protocols", "ssl_session_cache"}
_OTHER_PROTOCOLS: Final = ("fastcgi", "scgi", "uwsgi")
_LOCATION_SETTING: Final = re.compile(
    r"(?!proxy_pass$)(proxy|client|limit|auth|gzip|add)_\w+|access_log|allow|deny|expires|gzip"
)


@dataclass(slots=True)
class Directive:
    """A directive, with its block if it has one."""

    tokens: list[str]
    line: int
    block_start: int | None = None
    """The offset after the opening brace, unless the block is in another file."""
    children: list["Directive"] = field(default_factory=list)

    @property
    def name(self) -> str:
        return _unquote(self.tokens[0])

    @property
    def value(self) -> str:
        """The first argument."""
        return _unquote("".join(self.tokens[1:2]))

    def __str__(self) -> str:
        return " ".join(self.tokens) + ";"


def parse(text: str, read: Callable[[str], Iterable[str]] = lambda _: ()) -> list[Directive]:
    """Return the top-level directives. `read` returns the files that an `include` refers to."""
    return _parse(text, read, 0)


def _parse(text: str, read: Callable[[str], Iterable[str]], depth: int) -> list[Directive]:
    blocks: list[list[Directive]] = [[]]
    current = None
    for match in _TOKEN.finditer(text):
        token = match[0]
        if token == "}" and len(blocks) > 1:  # noqa: S105
            blocks.pop()
        if token.startswith("#") or (token in _DELIMITERS and current is None):
            continue
        if current is None:
            blocks[-1].append(current := Directive([], text.count("\n", 0, match.start()) + 1))
        if token not in _DELIMITERS:
            current.tokens.append(token)
            continue
        if token == "{":  # noqa: S105
            current.block_start = None if depth else match.end()
            blocks.append(current.children if len(blocks) < _MAX_DEPTH else [])
        elif current.name == "include" and depth < _MAX_DEPTH:
            for content in read(current.value):
                blocks[-1] += _parse(content, read, depth + 1)
        current = None
    return blocks[0]


def _unquote(token: str) -> str:
    return token[1:-1] if token.startswith(("'", '"')) else token


def walk(block: Iterable[Directive]) -> Iterator[Directive]:
    """Yield the directives of a block and of all blocks in it."""
    for directive in block:
        yield directive
        yield from walk(directive.children)


def passes_to_service(location: Directive) -> bool:
    """Return whether a location sends its own requests to the domain's service."""
    own = walk(child for child in location.children if child.name != "location")
    return any(item.name == "proxy_pass" and SERVICE_VARIABLE.search(item.value) for item in own)


def find_failures(block: Sequence[Directive]) -> Iterator[str]:
    """Yield why requests would fail, for each line that causes it."""
    for siblings in (block, *(directive.children for directive in walk(block))):
        hosts = [
            item
            for item in siblings
            if (item.name, item.value.lower()) == ("proxy_set_header", "host")
        ]
        if len(hosts) > 1:
            yield f"`{hosts[1]}` sends a second Host header, which is invalid: remove one of them"
    for item in walk(block):
        if item.name in {f"{name}_pass" for name in _OTHER_PROTOCOLS} and SERVICE_VARIABLE.search(
            item.value
        ):
            yield (
                f"`{item}` cannot work, because $swarmd_service accepts only HTTP: let the service"
                " serve HTTP, as in the manual's example php-site"
            )


def find_ignored(block: Sequence[Directive], *, is_domain: bool) -> Iterator[str]:
    """Yield the number of each line that would have no effect, with the reason."""
    names = {item.name for item in walk(block)}
    has_root = any(item.name == "root" for item in block)
    reasons = [(item, _why_ignored(item, names, is_domain=is_domain)) for item in block]
    for location in walk(block if is_domain else ()):
        if location.name == "location" and passes_to_service(location):
            reasons += [
                (item, _why_not_relayed(item) or _why_path_is_lost(item, location))
                for item in location.children
            ]
        elif location.name == "location" and not has_root and _lacks_handler(location):
            reason = "does not reach the service: add `proxy_pass http://$swarmd_service;` to it"
            reasons.append((location, reason))
    for item, reason in reasons:
        if reason:
            yield f"line {item.line}: `{str(item).removesuffix(';')}` {reason}"


def _why_ignored(item: Directive, names: set[str], *, is_domain: bool) -> str:
    """Return why a top-level directive would have no effect, or ""."""
    if item.name == "proxy_next_upstream":
        return "has no effect here: move it into a location that has a proxy_pass"
    if not is_domain:
        return "" if item.name in _CONNECTION_SETTINGS else _why_not_relayed(item)
    if item.name in _HANDSHAKE_SETTINGS:
        return "has no effect for a single domain: move it to the file without --domain"
    is_for_files = item.name in {"root", "index", "autoindex"}
    if item.name == "try_files" or (is_for_files and names.isdisjoint({"location", "include"})):
        return "has no effect, because the service gets all requests: move it into a location"
    protocol = item.name.partition("_")[0]
    if protocol in _OTHER_PROTOCOLS and names.isdisjoint({f"{protocol}_pass", "include"}):
        return "has no effect, because the proxy uses HTTP: use the matching proxy_ directive"
    return _why_not_relayed(item)


def _why_not_relayed(item: Directive) -> str:
    """Return why a directive would not apply to the connection to a replica, or ""."""
    if item.name in _CONNECTION_SETTINGS:
        return "has no effect for a single domain: move it to the file without --domain"
    if item.name == "proxy_http_version" and item.value != "1.1":
        return "has no effect, because the proxy always uses HTTP/1.1: remove it"
    if item.name == "proxy_set_header":
        header, value = item.value.lower(), _unquote(item.tokens[-1]).lower()
        if (header, value) == ("host", ""):
            return "would make every request invalid: remove it"
        if (header, value) == ("connection", "keep-alive"):
            return "has no effect, because each request has its own connection: remove it"
    return ""


def _why_path_is_lost(item: Directive, location: Directive) -> str:
    """After a variable, nginx replaces the request's whole path instead of the matched prefix."""
    is_prefix = location.value == "^~" or location.value.startswith("/")
    is_internal = any(child.name == "internal" for child in location.children)
    path = _FIXED_PATH.search(item.value) if item.name == "proxy_pass" else None
    if not (path and is_prefix) or is_internal:
        return ""
    return f"would send every request to {path[1]}: remove that path, or use `rewrite ... break;`"


def _lacks_handler(location: Directive) -> bool:
    """Return whether a location has only settings, so that it returns 404 to accepted clients."""
    names = {child.name for child in location.children}
    denies_all = "allow" not in names and "deny all;" in map(str, location.children)
    return not denies_all and all(map(_LOCATION_SETTING.fullmatch, names))
