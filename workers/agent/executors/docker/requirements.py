"""Check that Docker Engine supports everything a task specifies.

The engine ignores unknown fields and drops limits that its kernel lacks. Without these checks, a
task would silently run without the settings it requested.
"""

import copy
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any, Final

from swarmd import api
from swarmd.rules.lifecycle import health_checks
from swarmd.rules.runtime import secret_env
from workers.agent.executors.errors import RejectedError

_Version = tuple[int, ...]
_Predicate = Callable[[api.ContainerSpec], Any]
START_INTERVAL_VERSION: Final = (1, 44)
_OOM_SCORES: Final = range(-1000, 1001)

_MIN_API_VERSIONS: Final[tuple[tuple[_Version, str, _Predicate], ...]] = (
    ((1, 40), "mounts.bind_options.nonrecursive", lambda c: _uses_bind_option(c, "nonrecursive")),
    (
        (1, 42),
        "mounts.bind_options.createmountpoint",
        lambda c: _uses_bind_option(c, "createmountpoint"),
    ),
    (
        START_INTERVAL_VERSION,
        "healthcheck.start_interval",
        lambda c: c.healthcheck.start_interval.ByteSize(),
    ),
    (
        (1, 44),
        "mounts.bind_options.readonlynonrecursive",
        lambda c: _uses_bind_option(c, "readonlynonrecursive"),
    ),
    (
        (1, 44),
        "mounts.bind_options.readonlyforcerecursive",
        lambda c: _uses_bind_option(c, "readonlyforcerecursive"),
    ),
    (
        (1, 45),
        "mounts.volume_options.subpath",
        lambda c: any(mount.volume_options.subpath for mount in c.mounts),
    ),
    (
        (1, 46),
        "mounts.tmpfs_options.options",
        lambda c: any(mount.tmpfs_options.options for mount in c.mounts),
    ),
)


@dataclass(frozen=True, slots=True)
class EngineFeatures:
    """The capabilities of an engine. The defaults describe a fully featured Linux host."""

    api_version: _Version = (1, 99)
    os: str = "linux"
    is_local: bool = True
    security: frozenset[str] = field(default_factory=lambda: frozenset({"seccomp", "selinux"}))
    missing: frozenset[str] = frozenset()
    """The limits that the kernel lacks: any of memory, swap, swappiness, cpu and pids."""
    root: tuple[int, int] = (0, 0)
    """The host UID and GID of root in containers. Non-zero with user namespace remapping."""


def parse_features(info: Mapping[str, Any], api_version: str, *, is_local: bool) -> EngineFeatures:
    """Extract the features from the engine's /info response."""
    flags = {"memory": "MemoryLimit", "swap": "SwapLimit", "cpu": "CpuCfsQuota"}
    missing = {limit for limit, flag in flags.items() if not info.get(flag)}
    if info.get("PidsLimit") is False:  # Not reported before API 1.40.
        missing.add("pids")
    if info.get("CgroupVersion", "1") != "1":
        missing.add("swappiness")  # cgroup v2 has no swappiness setting.
    security = {text.split(",")[0].removeprefix("name=") for text in info["SecurityOptions"] or ()}
    return EngineFeatures(
        api_version=tuple(int(part) for part in api_version.split(".")),
        os=info.get("OSType", "linux"),
        is_local=is_local,
        security=frozenset(security),
        missing=frozenset(missing),
        root=_remapped_root(info.get("DockerRootDir", ""), security),
    )


def check(task: api.Task, spec: api.ContainerSpec, features: EngineFeatures) -> None:
    """Raise RejectedError for the first field that the engine does not support."""
    if health_checks.request_of(task):
        if not features.is_local:
            raise RejectedError("healthcheck: use a command, because the engine is on another host")
        spec = copy.deepcopy(spec)
        spec.ClearField("healthcheck")  # The engine does not receive it.
    for problem in (*_problems(spec, features), *_missing_limits(task, spec, features)):
        raise RejectedError(problem)


def _problems(spec: api.ContainerSpec, features: EngineFeatures) -> Iterator[str]:
    if not spec.image:
        yield "image: missing"
    for version, name, is_requested in _MIN_API_VERSIONS:
        if features.api_version < version and is_requested(spec):
            required, actual = _format_version(version), _format_version(features.api_version)
            yield f"{name}: requires Engine API {required}, but this engine has {actual}"
    if spec.isolation and features.os != "windows":
        yield "isolation: supported only on Windows"
    if spec.oom_score_adj not in _OOM_SCORES:
        yield "oom_score_adj: must be between -1000 and 1000"
    secrets = secret_env.file_references(spec)
    if (secrets or spec.configs) and not features.is_local:
        kind = "secrets" if secrets else "configs"
        yield f"{kind}: not supported because the engine is on another host"
    if any(mount.type == api.Mount.CLUSTER for mount in spec.mounts) and not features.is_local:
        yield "mounts: cluster volumes are not supported because the engine is on another host"
    yield from _privilege_problems(spec.privileges, features)


def _privilege_problems(privileges: api.Privileges, features: EngineFeatures) -> Iterator[str]:
    if privileges.HasField("credential_spec") and features.os != "windows":
        yield "privileges.credential_spec: supported only on Windows"
    context = privileges.selinux_context
    uses_selinux = context.user or context.role or context.type or context.level
    if uses_selinux and "selinux" not in features.security:
        yield "privileges.selinux_context: the engine's host has no SELinux"
    if privileges.seccomp.profile and "seccomp" not in features.security:
        yield "privileges.seccomp: the engine's host has no seccomp"


def _missing_limits(
    task: api.Task, spec: api.ContainerSpec, features: EngineFeatures
) -> Iterator[str]:
    resources = task.spec.resources
    limits = {
        "memory": ("resources.limits.memory_bytes", resources.limits.memory_bytes > 0),
        "swap": ("resources.swap_bytes", resources.HasField("swap_bytes")),
        "swappiness": (
            "resources.memory_swappiness",
            resources.HasField("memory_swappiness"),
        ),
        "cpu": ("resources.limits.nano_cpus", resources.limits.nano_cpus > 0),
        "pids": ("pidsLimit", spec.pidsLimit > 0),
    }
    for limit, (name, is_requested) in limits.items():
        if is_requested and limit in features.missing:
            yield f"{name}: the engine's host does not support this limit"


def _uses_bind_option(spec: api.ContainerSpec, name: str) -> bool:
    return any(getattr(mount.bind_options, name) for mount in spec.mounts)


def _remapped_root(directory: str, security: set[str]) -> tuple[int, int]:
    """Parse the remapped root from the name of the data directory, such as `100000.100000`."""
    uid, _, gid = directory.rpartition("/")[2].partition(".")
    if "userns" not in security or not (uid.isdigit() and gid.isdigit()):
        return (0, 0)
    return (int(uid), int(gid))


def _format_version(version: _Version) -> str:
    return ".".join(map(str, version))
