"""Combine the include files with swarmd's own settings.

nginx sends every `proxy_set_header` of a block, even two with one name, and a block that has any
inherits none. Here, a header replaces only the one with the same name from an outer block.
"""

import contextlib
import glob
import os
import pwd
import re
import stat
from collections.abc import Iterable, Iterator, Mapping, Sequence
from pathlib import Path
from typing import Final

from swarmd.api.protos.proxy_pb2 import SiteTable
from swarmd.features import nginx_directives
from swarmd.features.nginx_directives import (
    SERVICE_VARIABLE,
    Directive,
    find_failures,
    passes_to_service,
    walk,
)
from swarmd.rules.networking.proxy_settings import HTTP_BLOCK

RETRY: Final = "proxy_next_upstream error non_idempotent;"
"""For requests to a relay, whose connection fails only if it has not sent them."""
_HEADERS: Final = {
    "Host": "$host$swarmd_port",
    "Upgrade": "$swarmd_upgrade",
    "Connection": "$swarmd_connection",
    "X-Real-IP": "$remote_addr",
    "X-Forwarded-For": "$remote_addr",
    "X-Forwarded-Host": "$host$swarmd_port",
    "X-Forwarded-Proto": "https",
} | dict.fromkeys(
    (
        *("Proxy", "Forwarded", "X-Forwarded-Port", "X-Forwarded-Prefix"),
        *("X-Forwarded-Protocol", "X-Forwarded-Scheme", "X-Forwarded-Ssl"),
    ),
    '""',
)
_DEFAULT_LINES: Final = {
    name.lower(): f"proxy_set_header {name} {value};" for name, value in _HEADERS.items()
}
_MAX_FILES: Final = 100  # A file can include itself.
_SIZE: Final = re.compile(r"""["']?([0-9]{1,12})([km]?)["']?""", re.IGNORECASE)
_SOCKET: Final = re.compile(r"(?:\w+://)?unix:(/[^:$]+)(?::.*)?")
_NEEDED_BITS: Final = {stat.S_IFDIR: stat.S_IXOTH, stat.S_IFSOCK: stat.S_IWOTH}
_UNITS: Final = {"": 1, "k": 1 << 10, "m": 1 << 20}


def parse(text: str) -> list[Directive]:
    """Return a file's directives, with those of the files on this node that it includes."""
    seen: list[str] = []

    def read(pattern: str) -> Iterator[str]:
        for path in map(Path, sorted(glob.glob(pattern))):  # noqa: PTH207
            with contextlib.suppress(OSError):
                if path.is_absolute() and path.is_file() and len(seen) < _MAX_FILES:
                    seen.append(pattern)
                    yield path.read_text(errors="replace")

    return nginx_directives.parse(text, read)


def add_headers(text: str, http_block: Sequence[Directive]) -> tuple[str, str]:
    """Return the headers that a site's top level inherits, and its file with the added lines."""
    block, inherited = parse(text), _DEFAULT_LINES | _own_headers(http_block)
    insertions = [*_list_insertions(block, inherited), *_list_retries(block)]
    for offset, lines in sorted(insertions, reverse=True):
        text = f"{text[:offset]} {lines} {text[offset:]}"  # The line numbers stay the same.
    return _missing_headers(block, inherited), text


def _own_headers(block: Iterable[Directive]) -> dict[str, str]:
    lines: dict[str, str] = {}
    for item in block:
        if item.name == "proxy_set_header":
            lines[item.value.lower()] = lines.get(item.value.lower(), "") + str(item)
    return lines


def _missing_headers(block: Iterable[Directive], inherited: Mapping[str, str]) -> str:
    own = _own_headers(block)
    return " ".join(line for name, line in inherited.items() if name not in own)


def _list_insertions(
    block: Sequence[Directive], inherited: Mapping[str, str]
) -> Iterator[tuple[int, str]]:
    """Skip the locations for other servers, which may depend on nginx's own default for Host."""
    inherited = {**inherited, **_own_headers(block)}
    for item in block:
        if item.name == "location" and item.block_start is not None:
            if passes_to_service(item):
                yield item.block_start, _missing_headers(item.children, inherited)
            yield from _list_insertions(item.children, inherited)


def _list_retries(block: Sequence[Directive]) -> Iterator[tuple[int, str]]:
    """Skip the locations that have their own rule, and those that contain another server."""
    if any(item.name == "proxy_next_upstream" for item in block):
        return
    for item in block:
        if item.name == "location" and item.block_start is not None:
            has_exception = any(
                child.name == "proxy_next_upstream"
                or (child.name == "proxy_pass" and not SERVICE_VARIABLE.search(child.value))
                for child in walk(item.children)
            )
            if passes_to_service(item) and not has_exception:
                yield item.block_start, RETRY
            else:
                yield from _list_retries(item.children)


def largest_size(block: Iterable[Directive], name: str) -> int:
    """Return the largest number of bytes that the directives with this name set, or 0."""
    sizes = (_SIZE.fullmatch(item.tokens[-1]) for item in walk(block) if item.name == name)
    return max((int(size[1]) * _UNITS[size[2].lower()] for size in sizes if size), default=0)


class Faults:
    """The include files that nginx has loaded, but that make requests fail on this node."""

    def __init__(self, user: str) -> None:
        self._user = user
        self._files: dict[str, tuple[str, list[Path]]] = {}

    def read(self, table: SiteTable) -> None:
        """Parse the files of a table that nginx has loaded."""
        texts = {name: site.include for name, site in table.sites.items()}
        if table.include:
            texts[HTTP_BLOCK] = table.include
        self._files = {}
        for name, text in texts.items():
            block = parse(text)
            self._files[name] = next(find_failures(block), ""), list(_list_paths(block))

    def check(self) -> dict[str, str]:
        """Return the fault of each site, or "". Directories come and go with the replicas."""
        faults = {}
        for name, (failure, paths) in self._files.items():
            reasons = (_why_unusable(path, self._user) for path in paths)
            faults[name] = failure or next(filter(None, reasons), "")
        return faults


def _list_paths(block: Sequence[Directive]) -> Iterator[Path]:
    """Yield the files, directories and sockets that requests need, unless there is a fallback."""
    has_fallback = any(
        item.tokens[-1].startswith("@") and (item.name == "try_files" or "404" in item.tokens)
        for item in walk(block)
    )
    for item in block:
        is_fixed = item.value.startswith("/") and "$" not in item.value
        if item.name in {"root", "alias"} and is_fixed and not has_fallback:
            yield Path(item.value)
        elif item.name.endswith("_pass") and (socket := _SOCKET.fullmatch(item.value)):
            yield Path(socket[1])
        yield from _list_paths(item.children)


def _why_unusable(path: Path, user: str) -> str:
    """Return why nginx cannot use a path on this node, or ""."""
    account = pwd.getpwnam(user)
    try:
        target = path.resolve(strict=True)
        if all(_may_open(part, account) for part in (target, *target.parents, *path.parents)):
            return ""
        problem = f"is not accessible to the user {user}"
    except (OSError, RuntimeError):
        problem = "does not exist on this node"
    return (
        f"the include file uses {path}, which {problem}: provide it on every node, or use a"
        ' service as in "Serve static files" in the manual'
    )


def _may_open(path: Path, account: pwd.struct_passwd) -> bool:
    """Return whether a user may use a directory, socket or file. Any ACL counts as access."""
    info = path.stat()
    bit = _NEEDED_BITS.get(stat.S_IFMT(info.st_mode), stat.S_IROTH)
    if info.st_uid == account.pw_uid:
        bit <<= 6
    elif info.st_gid in os.getgrouplist(account.pw_name, account.pw_gid):
        bit <<= 3
    return bool(info.st_mode & bit) or "system.posix_acl_access" in os.listxattr(path)
