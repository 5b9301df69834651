"""Generate a container's /etc/resolv.conf and /etc/hosts."""

import contextlib
import json
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Final

from swarmd import api

HOST_GATEWAY: Final = "host-gateway"
_STANDARD_HOSTS: Final = (
    ("127.0.0.1", "localhost"),
    ("::1", "localhost ip6-localhost ip6-loopback"),
    ("fe00::", "ip6-localnet"),
    ("ff00::", "ip6-mcastprefix"),
    ("ff02::1", "ip6-allnodes"),
    ("ff02::2", "ip6-allrouters"),
)


@dataclass(frozen=True, slots=True)
class Defaults:
    """The settings that the engine would apply. Its API does not report them."""

    servers: Sequence[str] = ()
    search: Sequence[str] = ()
    options: Sequence[str] = ()
    host_gateways: Sequence[str] = ()


def read_defaults(etc: Path = Path("/etc")) -> Defaults:
    """Read the engine's daemon.json, and the host's resolv.conf for the settings that it lacks."""
    search: list[str] = []
    options: list[str] = []
    with contextlib.suppress(OSError):
        for line in (etc / "resolv.conf").read_text(errors="replace").splitlines():
            keyword, *values = line.split() or [""]
            if keyword in ("search", "domain"):
                search = values
            elif keyword == "options":
                options += values
    daemon = {}
    with contextlib.suppress(OSError, ValueError, TypeError):
        daemon = dict(json.loads((etc / "docker/daemon.json").read_bytes()))
    return Defaults(
        servers=_strings(daemon.get("dns")),
        search=_strings(daemon.get("dns-search")) or search,
        options=_strings(daemon.get("dns-opts")) or options,
        host_gateways=_strings(daemon.get("host-gateway-ips") or daemon.get("host-gateway-ip")),
    )


def _strings(value: object) -> list[str]:
    return [str(item) for item in (value if isinstance(value, list) else [value]) if item]


def resolv_conf(server: str, config: api.ContainerSpec.DNSConfig, defaults: Defaults) -> str:
    """Return a resolv.conf. By default, a name is tried as a service before any search domain."""
    lines = [f"nameserver {server}"]
    if search := [domain for domain in config.search or defaults.search if domain != "."]:
        lines.append(f"search {' '.join(search)}")
    options = list(config.options or defaults.options)
    if not any(option.startswith("ndots:") for option in options):
        options.append("ndots:0")
    return "\n".join([*lines, f"options {' '.join(options)}\n"])


def hosts(
    hostname: str, addresses: Iterable[str], extra: Iterable[str], host_gateways: Sequence[str]
) -> str:
    """Return a hosts file. `extra` holds the spec's entries, each an address and its names."""
    entries = list[tuple[str, str]](_STANDARD_HOSTS)
    for target, *names in map(str.split, extra):
        targets = host_gateways if target == HOST_GATEWAY else [target]
        entries += [(address, name) for name in names for address in targets]
    own_names = " ".join(dict.fromkeys([hostname, hostname.partition(".")[0]]))
    entries += [(address, own_names) for address in addresses]
    return "".join(f"{address}\t{names}\n" for address, names in entries)
