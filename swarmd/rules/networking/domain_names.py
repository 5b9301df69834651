"""The syntax of domain names. Parsed names are safe to write into the proxy's configuration."""

import re
from collections.abc import Collection, Mapping
from typing import Final

MAX_NAMES: Final = 100
"""The number of names that one service can have."""
_MAX_NAME_LENGTH: Final = 253
_WILDCARD: Final = "*."
_LABEL: Final = re.compile(r"[a-z0-9]([a-z0-9-]{0,61}[a-z0-9])?")
_MAX_PATH_LENGTH: Final = 200
_PATH: Final = re.compile(r"(/(?!\.\.?(/|\Z))[A-Za-z0-9._~@-]+)*")
# URL parsers read a host whose last label is a number as an IPv4 address.
_IP_ADDRESS: Final = re.compile(r"(.*\.)?([0-9]+|0x[0-9a-f]*)|\[?[0-9a-f.]*(:[0-9a-f.]*){2,}\]?")


def parse_name(text: str) -> str:
    """Return a host name or wildcard in lower case without a final dot, or raise ValueError."""
    name = text.lower().removesuffix(".")
    if len(name) > _MAX_NAME_LENGTH:
        raise ValueError(f"a domain name has at most {_MAX_NAME_LENGTH} characters")
    # Some other characters become ASCII in lower case, so this tests the original.
    if problem := _find_problem(name) if text.isascii() else _suggest_punycode(name):
        quoted = text if text.isprintable() else text.encode("unicode_escape").decode()
        raise ValueError(f'"{quoted}" {problem}')
    return name


def _find_problem(name: str) -> str:
    parts = name.removeprefix(_WILDCARD).split(".")
    problems = {
        "is a URL: use only the host name, without a scheme or path": "/" in name,
        "is an IP address: use a DNS name, such as example.com": _IP_ADDRESS.fullmatch(name),
        "has a port: remove it, and set the program's port with --domain-port": ":" in name,
        "has an underscore, which certificates do not allow: use a hyphen": "_" in name,
        "is not a valid wildcard: use the form *.example.com": (
            "*" in "".join(parts) or (is_wildcard(name) and len(parts) == 1)
        ),
        "is not a host name: each part between dots must have 1 to 63 letters, digits or"
        " hyphens, and no hyphen at either end": not all(map(_LABEL.fullmatch, parts)),
    }
    return next((problem for problem, applies in problems.items() if applies), "")


def _suggest_punycode(name: str) -> str:
    advice = "is not ASCII: use its punycode form"
    # Python implements IDNA 2003, which maps these characters differently from browsers.
    if re.search("[\u00df\u03c2\u200c\u200d]", name):
        return advice
    try:
        encoded = name.encode("idna").decode()
    except UnicodeError:
        return advice
    return advice if _find_problem(encoded) else f"{advice}, {encoded}"


def is_wildcard(name: str) -> bool:
    return name.startswith(_WILDCARD)


def covers(pattern: str, name: str) -> bool:
    """Return whether the name equals the pattern, or is at any depth below a wildcard."""
    return name == pattern or (is_wildcard(pattern) and name.endswith(pattern[1:]))


def split(entry: str) -> tuple[str, str]:
    """Return the name and the path, or "", of an entry such as example.com/api."""
    name, slash, rest = entry.partition("/")
    return name, slash + rest


def _parse_entry(text: str) -> str:
    """Return NAME or NAME/PATH without a final slash, or raise ValueError."""
    name, path = split(text)
    if name.endswith(":") and path:
        raise ValueError(f"{text[:_MAX_NAME_LENGTH]!r} is a URL: remove the scheme")
    name, path = parse_name(name), path.removesuffix("/")
    if len(path) > _MAX_PATH_LENGTH:
        raise ValueError(f"the path of {name} has more than {_MAX_PATH_LENGTH} characters")
    if not _PATH.fullmatch(path):
        raise ValueError(
            f"{name} has the invalid path {path!r}: use letters, digits and ._~@- between slashes,"
            " such as /api, which includes everything below it"
        )
    return name + path


def parse_list(text: str) -> Mapping[str, str]:
    """Return the redirect target, or "", for each NAME, NAME/PATH or NAME=TARGET in a list."""
    entries = text.split(",")
    if len(entries) > MAX_NAMES:
        raise ValueError(f"a service can have at most {MAX_NAMES} names: use a wildcard")
    targets: dict[str, str] = {}
    for entry in entries:
        source, redirects, target = entry.partition("=")
        name = _parse_entry(source.strip())
        if redirects and "/" in name:
            raise ValueError(f"{name} cannot redirect, because it has a path: use an include file")
        if name in targets:
            raise ValueError(f"{name} is listed twice: remove one entry")
        targets[name] = parse_name(target.strip()) if redirects else ""
        if is_wildcard(targets[name]):
            raise ValueError(f"{name} cannot redirect to a wildcard: use a single name")
    _check_loops(targets)
    return targets


def _check_loops(targets: Mapping[str, str]) -> None:
    following = {name: _best_match(targets, target) for name, target in targets.items() if target}
    for name in following:
        path = [name]
        while (step := following.get(path[-1])) and step not in path:
            path.append(step)
        if step:
            loop = " -> ".join([*path, step])
            raise ValueError(f"redirect loop {loop}: list the final name without a redirect")


def _best_match(patterns: Collection[str], name: str) -> str:
    """Return the entry that serves a name: the name itself, or else the longest wildcard."""
    if name in patterns:
        return name
    return max((pattern for pattern in patterns if covers(pattern, name)), key=len, default="")
