"""Create the persistent directories of host processes, and check the paths that they name."""

import contextlib
import os
import stat
from pathlib import Path
from typing import Final, NamedTuple

from swarmd import api
from swarmd.rules.settings.options import ServiceOptions
from swarmd.system.files import trusted_paths
from swarmd.system.sandbox import mount_plan
from swarmd.system.sandbox.mount_plan import RuleKind
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import accessing
from workers.agent.executors.supervisor.messages import ProgramSettings

_DEFAULT_MODE: Final = 0o755


class Directory(NamedTuple):
    """A state, logs or cache directory, as in systemd."""

    kind: str
    path: str
    mode: int


def of_service(options: ServiceOptions) -> list[Directory]:
    """Return the service's directories. A node that is not root uses its user's."""
    state, logs, cache = "/var/lib", "/var/log", "/var/cache"
    if os.getuid():
        home = os.path.expanduser("~")  # noqa: PTH111 - never raises
        state = os.environ.get("XDG_STATE_HOME") or f"{home}/.local/state"
        logs, cache = f"{state}/log", os.environ.get("XDG_CACHE_HOME") or f"{home}/.cache"
    return [
        Directory(kind, f"{root}/{name}", mode)
        for kind, root, names, mode in (
            ("state", state, options.state_directory, options.state_directory_mode),
            ("logs", logs, options.logs_directory, options.logs_directory_mode),
            ("cache", cache, options.cache_directory, options.cache_directory_mode),
        )
        for name in names
    ]


def variables(options: ServiceOptions) -> dict[str, str]:
    """Return $STATE_DIRECTORY and the like."""
    paths: dict[str, list[str]] = {}
    for directory in of_service(options):
        paths.setdefault(f"{directory.kind.upper()}_DIRECTORY", []).append(directory.path)
    return {name: ":".join(values) for name, values in paths.items()}


def prepare(
    container: api.ContainerSpec, options: ServiceOptions, settings: ProgramSettings
) -> None:
    """Create a task's directories, and raise RejectedError if it needs a missing path. Blocks."""
    for kind, path, mode in sorted(of_service(options)):
        field, owner = f"{kind}-directory", (settings.uid, settings.gid)
        provide(field, path, owner, mode, resets_mode=mode != _DEFAULT_MODE)
    for mount in container.mounts:
        if mount.bind_options.createmountpoint and not _exists(mount.source):
            provide("mounts", mount.source, (0, 0), _DEFAULT_MODE)
    _require_paths(settings)


def provide(
    field: str, path: str, owner: tuple[int, int], mode: int, *, resets_mode: bool = False
) -> None:
    """Create a directory for a task's user, or raise RejectedError.

    It is never taken from another user, because that user's task may still be using it.
    """
    uid, gid = owner
    try:
        with accessing(path), contextlib.ExitStack() as stack:
            is_new = not Path(path).exists()  # On a stalled disk, mkdir blocks even if it exists.
            parent, name = trusted_paths.open_parent(path, create=is_new)
            stack.callback(os.close, parent)
            if is_new:
                with contextlib.suppress(FileExistsError):
                    os.mkdir(name, mode, dir_fd=parent)
            directory = os.open(name, os.O_DIRECTORY | os.O_NOFOLLOW, dir_fd=parent)
            stack.callback(os.close, directory)
            if not is_new and not resets_mode and uid in (0, os.fstat(directory).st_uid):
                return
            with os.scandir(directory) as entries:
                has_entries = any(entry.name != "lost+found" for entry in entries)
            info = os.fstat(directory)  # Another replica may have claimed it in the meantime.
            if uid not in (0, info.st_uid):
                if info.st_uid != os.getuid() or has_entries:
                    raise RejectedError(
                        f"{field}: {path} belongs to user {info.st_uid}, but is needed by user"
                        f" {uid}; run chown -R {uid}:{gid} on it"
                    )
                os.fchown(directory, uid, gid)
            # A parent's owner may have moved another directory here.
            is_own = uid or not has_entries or trusted_paths.is_protected(path)
            if (is_new or resets_mode) and is_own and stat.S_IMODE(info.st_mode) != mode:
                os.fchmod(directory, mode)
    except OSError as error:
        raise RejectedError(f"{field}: cannot use {path}: {error.strerror}") from error


def _require_paths(settings: ProgramSettings) -> None:
    """Reject the task before it replaces another one, if its start would fail."""
    rules = settings.path_rules
    volumes = [rule for rule in rules if rule.kind == RuleKind.VOLUME]
    for rule in rules:
        if rule.kind not in (RuleKind.HOST, RuleKind.BIND, RuleKind.HIDDEN):
            continue
        path = rule.source or mount_plan.host_path(rules, rule.target)
        if _exists(path) or rule.optional or mount_plan.enclosing(volumes, path):
            continue
        if os.path.realpath(path) not in settings.runtime_directories:
            fix = "" if rule.source else ', or prefix the path with "-" to make it optional'
            raise RejectedError(f"path: {path} does not exist; create it on this server{fix}")


def _exists(path: str) -> bool:
    with accessing(path):
        return os.path.exists(path) or os.path.lexists(path)  # noqa: PTH110 - a link's target may hang
