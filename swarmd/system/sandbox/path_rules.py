"""The path rules for the protections that a service and a systemd unit have in common."""
# ruff: noqa: S108 - these paths are mount points

import os
from collections.abc import Iterable, Iterator
from typing import Final

from swarmd.system.sandbox.mount_plan import PathRule, RuleKind

_DEVICES: Final = ("null", "zero", "full", "random", "urandom", "tty", "log")
_DEVICE_LINKS: Final = {
    "ptmx": "pts/ptmx",
    "fd": "/proc/self/fd",
    "stdin": "/proc/self/fd/0",
    "stdout": "/proc/self/fd/1",
    "stderr": "/proc/self/fd/2",
}


def system(*, read_only: bool, private_devices: bool) -> Iterator[PathRule]:
    """Yield the most general rules of a process without a sandbox."""
    if read_only:
        yield PathRule(RuleKind.HOST, "/", read_only=True)
        yield from optional(RuleKind.HOST, ["/dev", "/proc", "/sys"])
    if private_devices:
        yield from optional(RuleKind.HOST, ["/dev/shm", "/dev/mqueue", "/dev/hugepages"])
        yield from devices()


def devices() -> Iterator[PathRule]:
    yield empty_directory("/dev")
    # A device on a read-only mount can be written, but root cannot change the host's mode.
    yield from optional(RuleKind.HOST, [f"/dev/{name}" for name in _DEVICES], read_only=True)
    yield PathRule(RuleKind.DEVPTS, "/dev/pts", options="ptmxmode=666,mode=620")
    for name, destination in _DEVICE_LINKS.items():
        yield PathRule(RuleKind.LINK, f"/dev/{name}", destination)


def listed(
    writable: Iterable[str], read_only: Iterable[str], hidden: Iterable[str]
) -> Iterator[PathRule]:
    """Yield the rules for lists of paths, in which the prefix "-" marks an optional one.

    The strictest rule comes last, so that it applies to a path that is in several lists.
    """
    for kind, entries, is_read_only in (
        (RuleKind.HOST, writable, False),
        (RuleKind.HOST, read_only, True),
        (RuleKind.HIDDEN, hidden, True),
    ):
        for entry in entries:
            path = normalize(entry.removeprefix("-"))
            yield PathRule(kind, path, read_only=is_read_only, optional=entry.startswith("-"))


def empty_directory(path: str) -> PathRule:
    return PathRule(RuleKind.TMPFS, path, read_only=True, optional=True, options="mode=755")


def optional(kind: RuleKind, paths: Iterable[str], *, read_only: bool = False) -> list[PathRule]:
    return [PathRule(kind, path, read_only=read_only, optional=True) for path in paths if path]


def normalize(path: str) -> str:
    return os.path.normpath("/" + path.lstrip("/"))
