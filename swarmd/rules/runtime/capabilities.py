"""Linux capabilities of host processes."""

from collections.abc import Iterable
from typing import Final, NamedTuple

from swarmd.errors import InvalidArgumentError

NAMES: Final = (
    "CAP_CHOWN",
    "CAP_DAC_OVERRIDE",
    "CAP_DAC_READ_SEARCH",
    "CAP_FOWNER",
    "CAP_FSETID",
    "CAP_KILL",
    "CAP_SETGID",
    "CAP_SETUID",
    "CAP_SETPCAP",
    "CAP_LINUX_IMMUTABLE",
    "CAP_NET_BIND_SERVICE",
    "CAP_NET_BROADCAST",
    "CAP_NET_ADMIN",
    "CAP_NET_RAW",
    "CAP_IPC_LOCK",
    "CAP_IPC_OWNER",
    "CAP_SYS_MODULE",
    "CAP_SYS_RAWIO",
    "CAP_SYS_CHROOT",
    "CAP_SYS_PTRACE",
    "CAP_SYS_PACCT",
    "CAP_SYS_ADMIN",
    "CAP_SYS_BOOT",
    "CAP_SYS_NICE",
    "CAP_SYS_RESOURCE",
    "CAP_SYS_TIME",
    "CAP_SYS_TTY_CONFIG",
    "CAP_MKNOD",
    "CAP_LEASE",
    "CAP_AUDIT_WRITE",
    "CAP_AUDIT_CONTROL",
    "CAP_SETFCAP",
    "CAP_MAC_OVERRIDE",
    "CAP_MAC_ADMIN",
    "CAP_SYSLOG",
    "CAP_WAKE_ALARM",
    "CAP_BLOCK_SUSPEND",
    "CAP_AUDIT_READ",
    "CAP_PERFMON",
    "CAP_BPF",
    "CAP_CHECKPOINT_RESTORE",
)
"""Capability names, indexed by their number in the kernel."""

ALL: Final = (1 << 64) - 1
"""Every capability, including those that later kernels add."""


class Capabilities(NamedTuple):
    """Bit masks of the capabilities to grant and to remove from the bounding set."""

    granted: int
    dropped: int


def resolve(add: Iterable[str], drop: Iterable[str], available: int = ALL) -> Capabilities:
    """Combine a spec's lists by Docker's rules, or raise InvalidArgumentError for an unknown name.

    Adding `ALL` grants the `available` capabilities except those dropped by name. Otherwise adding
    takes precedence over dropping.
    """
    granted, adds_all = _parse("capability_add", add)
    dropped, drops_all = _parse("capability_drop", drop)
    if adds_all:
        return Capabilities(available & ~dropped, dropped)
    return Capabilities(granted, (ALL if drops_all else dropped) & ~granted)


def names(mask: int) -> list[str]:
    """Return the names of the capabilities in a bit mask."""
    return [name for number, name in enumerate(NAMES) if mask >> number & 1]


def _parse(field: str, values: Iterable[str]) -> tuple[int, bool]:
    """Return the mask of the named capabilities, and whether `ALL` is listed."""
    mask, has_all = 0, False
    for value in values:
        name = "CAP_" + value.strip().upper().removeprefix("CAP_")
        if name == "CAP_ALL":
            has_all = True
        elif name in NAMES:
            mask |= 1 << NAMES.index(name)
        else:
            raise InvalidArgumentError(
                f'{field}: unknown capability "{value}": use ALL or a name from capabilities(7),'
                " such as NET_BIND_SERVICE"
            )
    return mask, has_all
