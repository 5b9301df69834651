"""Look up what a task needs on this host: its user, files and capabilities.

These functions block. Managers recognise a rejection that another node might not repeat by the
field name at the start of its message (`tasks.lacks_prerequisite`).
"""

import contextlib
import errno
import functools
import glob
import os
import struct
from collections.abc import Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError
from swarmd.rules.runtime import capabilities, env_files
from swarmd.rules.runtime.capabilities import Capabilities
from swarmd.rules.settings.options import ServiceOptions
from swarmd.system.files.flushing import flush_user_files
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.path_calls import accessing
from workers.agent.executors.supervisor import account, system_locale
from workers.agent.executors.supervisor.account import Account
from workers.agent.executors.supervisor.messages import HostInfo

_AT_UID: Final = 11  # In the auxiliary vector, the real user at the time of exec.


@dataclass(frozen=True, slots=True)
class TaskContext:
    """The parts of a task's settings that depend on the host."""

    account: Account
    file_variables: dict[str, str] = field(default_factory=dict, repr=False)
    runtime_directories: list[str] = field(default_factory=list)
    capabilities: Capabilities = Capabilities(0, 0)  # noqa: RUF009 - immutable
    locale: Mapping[str, str] = field(default_factory=dict)
    secret_variables: Mapping[str, str] = field(default_factory=dict, repr=False)

    def creates(self, directory: str) -> bool:
        """Return whether the directory is created when the task starts."""
        created = self.runtime_directories
        with accessing(directory):
            return bool(created) and os.path.realpath(directory) in created


def for_new_task(
    container: api.ContainerSpec, options: ServiceOptions, host: HostInfo
) -> TaskContext:
    """Resolve a task that is about to start, or raise RejectedError."""
    user = account.resolve(container.user, container.groups, host.uid)
    if options.sandbox:
        account.reject_root_alias(container.user, user)
    variables: dict[str, str] = {}
    try:
        for pattern in options.node_env_file:
            variables |= _load_env_files(pattern)
    except OSError as error:
        raise RejectedError(
            f"env-file: cannot read {error.filename}: {error.strerror}; create it, or"
            ' prefix the path with "-" to make it optional'
        ) from error
    except InvalidArgumentError as error:
        raise RejectedError(f"env-file: {error}") from error
    directories = _runtime_directories(options, host)
    masks = _capabilities(container, host)
    return TaskContext(user, variables, directories, masks, system_locale.current())


def for_running_task(
    container: api.ContainerSpec, options: ServiceOptions, host: HostInfo, pid: int
) -> TaskContext:
    """Resolve an adopted task for its health checks.

    Its user and files may have been deleted since it started, which must not fail it. Raise
    OSError if the process has exited.
    """
    try:
        user = account.resolve(container.user, container.groups, host.uid)
    except RejectedError as error:
        status = _process_status(pid)
        uid, gid = status["Uid"][0], status["Gid"][0]
        if uid == "0" and container.user.partition(":")[0] not in ("", "0", "root"):
            # Any user's process is root while a setuid program asks for a password.
            raise PermissionError(errno.EPERM, f"it has become root, and {error}") from error
        user = Account(int(uid), int(gid), tuple(map(int, status["Groups"])), name=uid, home="/")
    variables: dict[str, str] = {}
    for pattern in options.node_env_file:
        try:
            variables |= _load_env_files(pattern)
        except (OSError, InvalidArgumentError):
            variables |= _process_environment(pid, user.uid)
    directories = _runtime_directories(options, host)
    masks = _capabilities(container, host)
    return TaskContext(user, variables, directories, masks, system_locale.current())


def working_directory(configured: str, pid: int) -> str:
    """Return the directory for a running task's health check, even if its own was moved."""
    with accessing(configured), contextlib.suppress(OSError):
        if os.path.exists(configured):  # noqa: PTH110 - never raises
            return configured  # Unresolved, so that a copy as root can check the links in it.
        return os.path.realpath(f"/proc/{pid}/cwd", strict=True)
    return "/"


def _load_env_files(pattern: str) -> dict[str, str]:
    with accessing(pattern.removeprefix("-")):
        for path in map(Path, glob.glob(pattern.removeprefix("-"))):  # noqa: PTH207 - it is absolute
            with contextlib.suppress(OSError):
                _flush_version(path, path.stat().st_ctime_ns)
        return env_files.load([pattern])


@functools.lru_cache(maxsize=1024)
def _flush_version(path: Path, _changed_at: int) -> None:
    """Sync a file once after each change, in the background. A start after a boot reads it too."""
    flush_user_files([path], seconds=0)


def _runtime_directories(options: ServiceOptions, host: HostInfo) -> list[str]:
    root = "/run"
    if host.uid:
        root = os.environ.get("XDG_RUNTIME_DIR") or f"/run/user/{host.uid}"
    return [str(Path(root).resolve() / name) for name in options.runtime_directory]


def _capabilities(container: api.ContainerSpec, host: HostInfo) -> Capabilities:
    if not (container.capability_add or container.capability_drop):
        return Capabilities(0, 0)
    status = _process_status(host.pid)
    effective, bounding = int(status["CapEff"][0], 16), int(status["CapBnd"][0], 16)
    masks = capabilities.resolve(container.capability_add, container.capability_drop, bounding)
    fix = "run the node as root" if host.uid else "allow it in the node's unit or container"
    if missing := capabilities.names(masks.granted & ~(effective & bounding)):
        raise RejectedError(f"capability_add: swarmd lacks {', '.join(missing)}: {fix}")
    if masks.dropped & bounding and "CAP_SETPCAP" not in capabilities.names(effective):
        raise RejectedError(f"capability_drop: swarmd lacks CAP_SETPCAP: {fix}")
    return masks


def _process_status(pid: int) -> dict[str, list[str]]:
    lines = Path(f"/proc/{pid}/status").read_text(errors="replace").split("\n")
    return {name: value.split() for name, _, value in (line.partition(":") for line in lines)}


def _process_environment(pid: int, uid: int) -> dict[str, str]:
    """Return a process's variables, unless a user other than `uid` could have set them."""
    try:
        # The open file belongs to the current program, and is empty after another exec.
        with Path(f"/proc/{pid}/environ").open("rb") as file:
            vector = Path(f"/proc/{pid}/auxv").read_bytes()
            was_started_by_user = struct.pack("LL", _AT_UID, uid) in vector
            if not was_started_by_user or set(_process_status(pid)["Uid"]) != {str(uid)}:
                return {}
            entries = file.read().decode(errors="replace").split("\0")
    except PermissionError:
        return {}
    pairs = (entry.partition("=") for entry in entries)
    return {name: value for name, equals, value in pairs if name and equals}
