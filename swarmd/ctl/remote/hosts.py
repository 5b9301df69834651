"""Parse the `ssh://` addresses of managers."""

import re
from collections.abc import Iterable
from typing import Final, NamedTuple
from urllib.parse import quote, unquote

from swarmd.errors import InvalidArgumentError

# ssh expands both names in ProxyCommand and similar settings, so they exclude shell syntax.
_URL: Final = re.compile(
    r"ssh://(?:(?P<user>\w[\w.@+-]*)@)?"
    r"(?:(?P<name>\w[\w.+-]*)|\[(?P<ipv6>[\da-f:.]*:[\da-f:.]*(?:%[\w.-]+)?)\])"
    r"(?::(?P<port>\d{1,5}))?(?P<socket>/[^?#\s]*)?",
    re.ASCII | re.IGNORECASE,
)
_MAX_PORT: Final = 65535


class Host(NamedTuple):
    """A manager's SSH address. Empty fields have the defaults of ssh and of the manager."""

    name: str
    user: str = ""
    port: int = 0
    socket: str = ""

    def __str__(self) -> str:
        return f"ssh://{self.label}"

    @property
    def label(self) -> str:
        """The address for errors, in which the user name of a URL would be masked."""
        user = f"{self.user}@" if self.user else ""
        name = f"[{self.name}]" if ":" in self.name else self.name
        port = f":{self.port}" if self.port else ""
        return f"{user}{name}{port}{quote(self.socket)}"


def parse_hosts(values: Iterable[str]) -> tuple[Host, ...]:
    """Parse comma-separated lists of addresses, or raise InvalidArgumentError."""
    return tuple(dict.fromkeys(map(_parse, re.split(r"[\s,]+", ",".join(values).strip()))))


def _parse(url: str) -> Host:
    if re.match(r"ssh://[^/]*:[^/]*@", url):
        raise InvalidArgumentError("invalid host: it contains a password; use an SSH key instead")
    match = _URL.fullmatch(url)
    socket = unquote(match["socket"] or "") if match else ""
    if not match or not 0 < int(match["port"] or 1) <= _MAX_PORT or not socket.isprintable():
        fix = "use --socket for a local socket" if url.startswith(("unix:", "/")) else ""
        raise InvalidArgumentError(
            f"invalid host {url!r}: {fix or 'use ssh://[USER@]HOST[:PORT][/SOCKET]'}"
        )
    name, port = match["name"] or match["ipv6"], int(match["port"] or 0)
    return Host(name, match["user"] or "", port, socket.rstrip("/"))
