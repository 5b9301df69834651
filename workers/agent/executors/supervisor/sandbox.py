"""Decide what a confined host process can see and change. There is no I/O here.

The result is a list of path rules, from the most general to the most specific source: a later rule
for the same path replaces an earlier one.
"""
# ruff: noqa: S108 - these paths are mount points

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.rules.releases import artifacts
from swarmd.rules.runtime import capabilities, host_mounts
from swarmd.rules.settings.options import ServiceOptions, of_task
from swarmd.system.sandbox import path_rules
from swarmd.system.sandbox.mount_plan import PathRule, RuleKind, is_inside
from swarmd.system.sandbox.path_rules import normalize, optional
from workers.agent.artifacts import writable
from workers.agent.executors.supervisor import temporary_sizes
from workers.agent.executors.supervisor.messages import ProgramSettings

HOME: Final = "/tmp"
"""Package managers and many runtimes fail without a writable home directory."""

_HOMES: Final = ("/home", "/root", "/var/home")
_SERVICE_DATA: Final = (
    *("/run", "/var/lib", "/var/log", "/var/cache"),
    *("/var/spool", "/var/mail", "/var/backups", "/var/snap"),
)
_SYSTEM_DATA: Final = (
    *("/var/lib/ca-certificates", "/var/lib/dpkg", "/var/lib/gems", "/var/lib/ghostscript"),
    *("/var/lib/sss/mc", "/var/lib/sss/pipes/nss", "/var/lib/texmf", "/var/cache/fontconfig"),
)
"""The parts of installed software that distributions keep among the data of services."""

_POSTGRESQL_SOCKETS: Final = "/run/postgresql"
"""The server and its clients have this path compiled in, and only root could create it."""

# Enough for a server that starts as root, opens its files and ports, and changes its user.
_KEPT: Final = (
    *("CHOWN", "DAC_OVERRIDE", "FOWNER", "FSETID", "KILL"),
    *("NET_BIND_SERVICE", "SETGID", "SETUID"),
)
_SANDBOX_DROPS: Final = capabilities.resolve(_KEPT, ["ALL"]).dropped
_DEVICE_DROPS: Final = capabilities.resolve([], ["MKNOD", "SYS_RAWIO"]).dropped


@dataclass(frozen=True, slots=True)
class Paths:
    """The paths on this node that a task's spec does not name."""

    private: Sequence[str] = ()
    """The directories with the node's sockets and files."""
    resolver: str = ""
    """What the task must see of the host's DNS configuration outside /etc."""
    release: str = ""
    writable: Sequence[str] = ()
    """The task's persistent directories."""
    copies: str = ""
    """The directory with all tasks' copies of writable directories."""
    reserve: Callable[[str], Mapping[str, str]] = field(default=lambda _: {})
    """Return the limits of a task's `pooled_directories`, as mount options."""


def confine(
    settings: ProgramSettings, container: api.ContainerSpec, options: ServiceOptions, paths: Paths
) -> ProgramSettings:
    """Add the protections and mounts that a task requests to its settings."""
    rules = [
        *_system_rules(container, options, paths),
        *_own_rules(settings, paths, read_only=options.sandbox or container.read_only),
        *release_rules(settings.id, options, paths),
        *path_rules.listed(options.writable_path, options.read_only_path, options.hidden_path),
        *map(_mount_rule, container.mounts),
    ]
    limits = paths.reserve(settings.id)
    for index, rule in enumerate(rules):
        if rule.target in limits and rule.kind == RuleKind.TMPFS:
            rules[index] = rule._replace(options=f"{limits[rule.target]},{rule.options}")
    drops = _SANDBOX_DROPS if options.sandbox else _DEVICE_DROPS if options.private_devices else 0
    return replace(
        settings,
        path_rules=rules,
        sandbox=options.sandbox,
        no_new_privileges=settings.no_new_privileges or options.sandbox,
        capability_drop=settings.capability_drop | drops & ~settings.capability_add,
    )


def pooled_directories(task: api.Task) -> list[str]:
    """Return the task's tmpfs mounts that neither a size nor a memory limit restricts."""
    if task.spec.resources.limits.memory_bytes:
        return []
    try:
        mounts = list(map(_mount_rule, task.spec.container.mounts))
    except ValueError:  # The task is rejected when it is prepared.
        return []
    rules = {rule.target: rule for rule in (*_temporary_rules(of_task(task)), *mounts)}
    return [
        path
        for path, rule in rules.items()
        if rule.kind == RuleKind.TMPFS
        and not (rule.read_only or "size=" in rule.options or "nr_inodes=" in rule.options)
    ]


def for_setup(rules: list[PathRule], release: str, available_bytes: int) -> list[PathRule]:
    """Return the rules of a setup command, which writes to its release and needs a large /tmp."""
    large = temporary_sizes.mount_options(HOME, available_bytes * 2 // 3)
    named = (RuleKind.HOST, RuleKind.HIDDEN)  # They may be in a volume or runtime directory.
    rules = [
        rule._replace(
            optional=rule.optional or rule.kind in named,
            options=large if rule.target == HOME and _is_default(rule) else rule.options,
        )
        for rule in rules
        if rule.target != release and not is_inside(rule.target, release)
    ]
    return [*rules, PathRule(RuleKind.HOST, release, release)] if rules else []


def _is_default(rule: PathRule) -> bool:
    return rule.kind == RuleKind.TMPFS and rule.optional


def _system_rules(
    container: api.ContainerSpec, options: ServiceOptions, paths: Paths
) -> Iterator[PathRule]:
    if options.sandbox:
        yield from optional(RuleKind.PRIVATE, paths.private, read_only=True)
        yield from optional(RuleKind.HIDDEN, _HOMES, read_only=True)
        yield from map(path_rules.empty_directory, _SERVICE_DATA)
        yield from optional(RuleKind.HOST, ["/", *_SYSTEM_DATA], read_only=True)
        yield PathRule(RuleKind.PROC, "/proc", read_only=True)
        smallest = temporary_sizes.mount_options(_POSTGRESQL_SOCKETS, 0)
        yield PathRule(RuleKind.TMPFS, _POSTGRESQL_SOCKETS, optional=True, options=smallest)
        yield from path_rules.devices()
    else:
        yield from path_rules.system(
            read_only=container.read_only, private_devices=options.private_devices
        )
    yield from _temporary_rules(options)


def _temporary_rules(options: ServiceOptions) -> Iterator[PathRule]:
    if options.sandbox:
        yield PathRule(RuleKind.TMPFS, "/dev/shm", executable=True)
    if options.sandbox or options.private_tmp:
        for path in ("/tmp", "/var/tmp"):
            yield PathRule(RuleKind.TMPFS, path, optional=True, executable=True)


def _own_rules(settings: ProgramSettings, paths: Paths, *, read_only: bool) -> list[PathRule]:
    rules = [
        *optional(RuleKind.HOST, [settings.credentials], read_only=True),
        *optional(RuleKind.HOST, [paths.release, paths.resolver], read_only=read_only),
        *optional(RuleKind.HOST, [*settings.runtime_directories, *paths.writable]),
    ]
    return [rule._replace(source=rule.target) for rule in rules]  # also below a bind mount


def release_rules(task_id: str, options: ServiceOptions, paths: Paths) -> Iterator[PathRule]:
    """Show the task a read-only release, and its copies. They are made after the first plan."""
    names = artifacts.writable_paths(options)
    if options.artifact is None or not (names or options.artifact_read_only):
        return
    yield PathRule(RuleKind.HOST, paths.release, paths.release, read_only=True, optional=True)
    for name, copy in writable.copies(Path(paths.copies, task_id), names).items():
        target = Path(paths.release, options.artifact.directory, name)
        yield PathRule(RuleKind.BIND, str(target), str(copy), optional=True)


def _mount_rule(mount: api.Mount) -> PathRule:
    rule = PathRule(RuleKind.VOLUME, normalize(mount.target), read_only=mount.readonly)
    if mount.type == api.Mount.BIND:
        return rule._replace(kind=RuleKind.BIND, source=normalize(mount.source))
    if mount.type == api.Mount.TMPFS:
        options, executable = host_mounts.tmpfs_settings(mount)
        return rule._replace(kind=RuleKind.TMPFS, options=options, executable=executable)
    return rule
