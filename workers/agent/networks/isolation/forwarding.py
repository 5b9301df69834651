"""Enable IPv4 forwarding on individual interfaces, and restore the previous settings.

swarmd never changes net.ipv4.ip_forward. If that is set, the administrator or a program such as
Docker Engine wants the host to be a router, so swarmd neither restricts nor disables forwarding.
"""

import contextlib
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from swarmd.state.mirror_writer import MirroredFile

_IPV4: Final = Path("/proc/sys/net/ipv4")
_BOOT_ID: Final = Path("/proc/sys/kernel/random/boot_id")
# A task's veth is a bridge port, which does not route, and a node can have hundreds.
_SKIPPED: Final = re.compile(r"all|default|lo|veth[0-9a-f]{7,8}")


class Forwarding:
    """The forwarding settings that swarmd changed. Methods block and raise OSError."""

    def __init__(self, directory: Path) -> None:
        self._file = MirroredFile(directory / "forwarding")

    def interfaces(self) -> frozenset[str]:
        """Return the interfaces that would not forward packets without swarmd."""
        if _is_set(_IPV4 / "ip_forward"):
            return frozenset()
        paths = (_IPV4 / "conf").iterdir()
        names = {path.name for path in paths if not _SKIPPED.fullmatch(path.name)}
        changed = self._load()
        return frozenset(name for name in names if name in changed or not _is_set(_setting(name)))

    def enable(self, interfaces: frozenset[str]) -> None:
        """Enable forwarding, after recording the interfaces in case the agent crashes."""
        if interfaces != self._load():
            lines = [_BOOT_ID.read_text().strip(), *sorted(interfaces)]
            self._file.write("\n".join(lines).encode())
        _write((name for name in interfaces if not _is_set(_setting(name))), "1")

    def restore(self) -> None:
        """Disable forwarding on the interfaces for which swarmd enabled it."""
        if changed := self._load():
            _write(self.interfaces() & changed, "0")
            self._file.write(b"")

    def _load(self) -> frozenset[str]:
        try:
            lines = self._file.load().decode(errors="replace").split()
        except OSError:
            return frozenset()
        return frozenset(lines[1:] if lines[:1] == _BOOT_ID.read_text().split() else ())


def _setting(interface: str) -> Path:
    return _IPV4 / "conf" / interface / "forwarding"


def _is_set(path: Path) -> bool:
    try:
        return path.read_text().strip() != "0"
    except FileNotFoundError:
        return False


def _write(interfaces: Iterable[str], value: str) -> None:
    for name in interfaces:
        with contextlib.suppress(FileNotFoundError):  # the interface was removed
            _setting(name).write_text(value)
