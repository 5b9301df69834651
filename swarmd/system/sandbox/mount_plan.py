"""Turn a task's path rules into mounts, in the order in which they must be made.

The deepest rule applies to a path. Of several rules for the same path, the last one applies.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from enum import StrEnum
from typing import Final, NamedTuple


class RuleKind(StrEnum):
    """What a task finds at a path. The last three are the names of file systems."""

    HOST = "host"  # the host's path; without a `source`, what a bind mount above it shows
    BIND = "bind"  # the host's `source`
    HIDDEN = "hidden"
    PRIVATE = "private"  # a directory that is hidden, even behind a bind mount
    LINK = "link"  # a symbolic link to `source`
    VOLUME = "volume"  # one of the `mounts`, whose sources a restarted agent does not know
    TMPFS = "tmpfs"
    PROC = "proc"
    DEVPTS = "devpts"


class PathRule(NamedTuple):
    """One part of a task's view of the file system.

    It is sent as a list, so that a plugin fails on a later field instead of ignoring a protection.
    """

    kind: RuleKind
    target: str
    source: str = ""
    read_only: bool = False
    optional: bool = False  # skip the rule if the host lacks the path
    options: str = ""  # of a new file system
    executable: bool = False  # for a new file system


Resolve = Callable[[str], tuple[str, bool]]
"""Return the canonical form of a path on the host, and whether it exists."""

HIDING: Final = (RuleKind.HIDDEN, RuleKind.PRIVATE)
FROM_HOST: Final = (RuleKind.HOST, RuleKind.BIND)
_BIND, _LINK = RuleKind.BIND, RuleKind.LINK  # An enum's attributes are slow in Python 3.11.


class MountError(Exception):
    """A mount step failed. The message identifies the step."""


def is_inside(path: str, directory: str) -> bool:
    """Return whether a path is below a directory, and not the directory itself."""
    return path != directory and path.startswith(directory.rstrip("/") + "/")


def enclosing(rules: Iterable[PathRule], path: str) -> PathRule | None:
    """Return the deepest rule for a directory above the path."""
    above = (rule for rule in rules if is_inside(path, rule.target))
    return max(above, key=lambda rule: len(rule.target), default=None)


def host_path(rules: Iterable[PathRule], path: str) -> str:
    """Return where the host has a path that a task may see through a bind mount."""
    binds = [rule for rule in rules if rule.kind == _BIND]
    bind = enclosing(binds, f"{path}/") if binds else None
    return _rebase(path, bind.target, bind.source) if bind else path


def socket_rule(path: str) -> PathRule:
    """Return the rule that lets a task's processes connect to a socket of the host."""
    return PathRule(RuleKind.HOST, path, path, read_only=True, optional=True)


def plan(rules: Sequence[PathRule], resolve: Resolve) -> list[PathRule]:
    """Return rules with canonical paths, parents first and links last. Raise MountError."""
    binds = [rule for rule in rules if rule.kind == _BIND]
    resolved = [entry for rule in rules for entry in _resolve(rule, rules, binds, resolve)]
    links = [rule for rule in resolved if rule.kind == _LINK]
    mounts = [rule for rule in resolved if rule.kind != _LINK]
    by_target = {rule.target: rule for rule in (*_hide_through_binds(mounts), *mounts)}
    return [by_target[target] for target in sorted(by_target)] + sorted(links)


def _resolve(
    rule: PathRule, rules: Sequence[PathRule], binds: Sequence[PathRule], resolve: Resolve
) -> Iterator[PathRule]:
    if rule.kind == _LINK:
        yield rule
    if rule.kind in (_LINK, RuleKind.VOLUME):
        return
    target, exists = resolve(rule.target)
    original = rule.source or host_path(binds, rule.target)
    source, exists = (target, exists) if original == rule.target else resolve(original)
    if not exists and rule.optional:
        return
    if not exists and rule.kind in FROM_HOST + HIDING:
        raise MountError(f"{original} does not exist on this node")
    if target == "/" and not (rule.kind == RuleKind.HOST and rule.read_only):
        raise MountError(f"{rule.target}: the root directory can only be made read-only")
    if source != original and rule.kind in FROM_HOST:
        _check_link(original, source, rules, resolve)
    yield PathRule(rule.kind, target, source, *rule[3:])
    if target != rule.target and rule.kind not in HIDING:  # Another rule may hide the link.
        yield PathRule(RuleKind.LINK, rule.target, target)


def _check_link(path: str, canonical: str, rules: Sequence[PathRule], resolve: Resolve) -> None:
    """Refuse a link that a sandboxed root task could have created for its next start."""
    if not any(rule.kind == RuleKind.PRIVATE for rule in rules):
        return
    for rule in rules:
        top = rule.source or rule.target
        is_writable = rule.kind in FROM_HOST and not rule.read_only
        if is_writable and is_inside(path, top) and not is_inside(canonical, resolve(top)[0]):
            raise MountError(
                f"{path} is a link out of {top}, which the task can write to; name {canonical}"
                " instead"
            )


def _hide_through_binds(rules: Sequence[PathRule]) -> Iterator[PathRule]:
    """Hide the node's directories in every other place where a rule would show them."""
    private = [rule.target for rule in rules if rule.kind == RuleKind.PRIVATE]
    for rule in rules:
        if rule.kind in FROM_HOST:
            if rule.source in private:
                raise MountError(
                    f"{rule.source} contains the node's sockets or files, so a sandbox cannot"
                    " include it; name a path inside it instead"
                )
            if rule.source == rule.target:
                continue  # Their own rules hide them there.
            for path in private:
                if is_inside(path, rule.source):
                    yield PathRule(RuleKind.PRIVATE, _rebase(path, rule.source, rule.target))


def _rebase(path: str, old: str, new: str) -> str:
    return new.rstrip("/") + path.removeprefix(old.rstrip("/")) or "/"
