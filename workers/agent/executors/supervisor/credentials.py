"""Provide secrets and configs to host processes as files in $CREDENTIALS_DIRECTORY.

As with systemd credentials, the files are stored only in memory and are private to the task's user.
The supervisord plugin removes them when the task exits, even if no agent is running.

    /run/swarmd-<node>/    0711, owned by the agent's user
        <task id>/         0500, owned by the agent's user, with an ACL for the task's user
            <target>       the mode of the reference, or 0400 by default
            .swarmd-env    the variables from secrets, for a restarted agent's checks and commands
"""

import asyncio
import contextlib
import errno
import hashlib
import json
import os
import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from swarmd import api
from swarmd.common.logs import fields, get_logger
from swarmd.rules.runtime import secret_env
from swarmd.system.files import trusted_paths
from swarmd.system.files.memory_directory import MemoryDirectory, NoTmpfsError
from swarmd.system.trees import remove_tree
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.payloads import Payloads
from workers.agent.executors.supervisor.account import Account
from workers.agent.executors.supervisor.program import CREDENTIALS

log = get_logger(__name__)

_VARIABLES_FILE: Final = ".swarmd-env"
_VARIABLES_MODE: Final = 0o444  # Some programs read every file in the directory.
_TMPFS_PATHS: Final = ("/run", f"/run/user/{os.getuid()}", "/dev/shm")  # noqa: S108 - needs a tmpfs
_MAX_READ_BYTES: Final = 16 << 20
_TRAVERSE_MODE: Final = 0o711
_READ_ONLY_DIR_MODE: Final = 0o500
_WRITABLE_DIR_MODE: Final = 0o700
_DEFAULT_FILE_MODE: Final = 0o400
_PERMISSIONS: Final = 0o777
_ACL_VERSION: Final = struct.pack("<I", 2)
_ACL_ENTRY: Final = struct.Struct("<HHI")  # tag, permissions, ID
_ACL_OWNER, _ACL_USER, _ACL_GROUP, _ACL_MASK, _ACL_OTHER = 0x01, 0x02, 0x04, 0x10, 0x20


@dataclass(frozen=True, slots=True)
class Credential:
    """A file to write. Its data is excluded from repr() to keep it out of logs."""

    target: str
    data: bytes = field(repr=False)
    mode: int
    uid: int
    gid: int


def are_required(container: api.ContainerSpec) -> bool:
    """Return whether the task has any secret or config files."""
    return bool(container.secrets) or any(
        reference.HasField("file") for reference in container.configs
    )


def plan(container: api.ContainerSpec, payloads: Payloads, account: Account) -> list[Credential]:
    """Return the files to write for a task. Raise RejectedError if a reference is invalid."""
    files = [
        _credential("secrets", reference.file, payloads.secret(reference.secret_id), account)
        for reference in secret_env.file_references(container)
    ]
    files += [
        _credential("configs", reference.file, payloads.config(reference.config_id), account)
        for reference in container.configs
        if reference.HasField("file")
    ]
    _check_conflicts([file.target for file in files])
    return files


def _credential(field: str, file: api.FileTarget, data: bytes, account: Account) -> Credential:
    _check_target(field, file.name)
    uid = _resolve_owner(field, file.name, file.uid, account.uid, os.getuid())
    gid = _resolve_owner(field, file.name, file.gid, account.gid, os.getgid())
    return Credential(file.name, data, file.mode & _PERMISSIONS or _DEFAULT_FILE_MODE, uid, gid)


def _check_target(field: str, target: str) -> None:
    """Require a relative path that stays inside the credentials directory."""
    if target.startswith("/"):
        raise RejectedError(
            f"{field}: target {target}: must be a relative path, because a host process reads its"
            f" files from ${CREDENTIALS}"
        )
    if "\0" in target or any(part in ("", ".", "..") for part in target.split("/")):
        raise RejectedError(f"{field}: target {target!r} is not a valid file name")


def _check_conflicts(targets: Sequence[str]) -> None:
    """Reject duplicate targets, and targets that are a parent directory of another."""
    unique = set(targets)
    if len(unique) < len(targets):
        duplicate = next(target for target in targets if targets.count(target) > 1)
        raise RejectedError(f"secrets and configs: duplicate target {duplicate}")
    for target in targets:
        for parent in list(Path(target).parents)[:-1]:
            if str(parent) in unique:
                raise RejectedError(f"secrets and configs: target {parent} is also a directory")


def _resolve_owner(
    field: str, target: str, requested: str, task_owner: int, agent_owner: int
) -> int:
    """Return the UID or GID for a file.

    Clients send 0 by default, so an agent that is not root treats 0 as the task's own ID.
    """
    if requested and not requested.isdecimal():
        raise RejectedError(f"{field}: target {target}: owner {requested} is not a number")
    if agent_owner == 0:
        return int(requested) if requested else task_owner
    if requested not in ("", "0", str(task_owner)):
        raise RejectedError(f"{field}: target {target}: only root can set the owner to {requested}")
    return task_owner


class CredentialStore:
    """The credential files of all tasks of an executor. All methods block briefly."""

    def __init__(self, state_dir: Path, parents: Sequence[str] = _TMPFS_PATHS) -> None:
        name = hashlib.sha256(os.fsencode(state_dir.absolute())).hexdigest()[:12]
        self._memory = MemoryDirectory(name, [Path(parent) for parent in parents])
        self._reserved: set[str] = set()  # Tasks whose directory is chosen but not yet created.
        self._written: set[str] = set()
        self._lock = threading.Lock()  # calls come from several threads, and share the directory

    def directory(self, task_id: str) -> Path:
        """Return a task's current or future directory. Raise RejectedError without a tmpfs."""
        with self._lock:
            try:
                return self._directory(task_id)
            except (NoTmpfsError, OSError) as error:
                raise RejectedError(f"secrets: no usable tmpfs on this host: {error}") from error

    def _directory(self, task_id: str) -> Path:
        for base in self._memory.existing():
            if (base / task_id).exists():
                return base / task_id
        self._reserved.add(task_id)
        return self._memory.create() / task_id

    def write(self, task_id: str, files: Iterable[Credential], account: Account) -> None:
        """Write a task's files, replacing any existing ones. Raise RejectedError on failure."""
        directory = self.directory(task_id)
        with self._lock:
            self._written.add(task_id)
            try:
                _populate(directory, files, account)
            except OSError as error:
                remove_tree(directory)
                reason = f"{directory.parent}: {error.strerror or type(error).__name__}"
                raise RejectedError(f"secrets: cannot write to {reason}") from None
            finally:
                self._reserved.discard(task_id)

    def replace(self, task_id: str, files: Sequence[Credential]) -> None:
        """Replace each file of a running task atomically. Raise RejectedError on failure."""
        with self._lock:
            for base in self._memory.existing():
                if (base / task_id).exists():
                    try:
                        return _replace_files(base / task_id, files)
                    except OSError as error:
                        reason = error.strerror or type(error).__name__
                        raise RejectedError(f"cannot write to {base}: {reason}") from None
        raise RejectedError("the task's credentials directory no longer exists")

    def read(self, task_id: str, target: str) -> bytes:
        """Return the contents of a task's file, or raise OSError."""
        for base in self._memory.existing():
            if (base / task_id).exists():
                descriptor = trusted_paths.open_to_read(str(base / task_id / target))
                with os.fdopen(descriptor, "rb") as file:
                    return file.read(_MAX_READ_BYTES)
        raise FileNotFoundError(errno.ENOENT, os.strerror(errno.ENOENT))

    def discard(self, task_id: str) -> None:
        """Remove a task's files, if there are any."""
        with self._lock:
            self._reserved.discard(task_id)
            self._written.discard(task_id)
            for base in self._memory.existing():
                remove_tree(base / task_id)
            if not self._reserved:
                self._memory.close()  # Removes the parent directory after the last task.

    def task_ids(self) -> set[str]:
        """Return the IDs of the tasks that have files."""
        return {path.name for base in self._memory.existing() for path in _entries(base)}

    def sweep(self, task_ids: Iterable[str]) -> None:
        """Remove the files of these tasks, unless the current agent process wrote them."""
        for task_id in task_ids:
            if task_id not in self._written:
                self.discard(task_id)


class TaskCredentials:
    """One task's view of the credential store."""

    def __init__(
        self,
        store: CredentialStore,
        task: api.Task,
        payloads: Callable[[api.ContainerSpec], Payloads],
    ) -> None:
        self._store = store
        self._task_id = task.id
        self._payloads = payloads
        self._required = are_required(task.spec.container)
        self._has_variables = bool(secret_env.references(task.spec.container))

    def directory(self) -> str:
        """Return the directory, or an empty string if none is needed. May raise RejectedError."""
        return str(self._store.directory(self._task_id)) if self._required else ""

    def variables(self, container: api.ContainerSpec) -> dict[str, str]:
        """Return the secret variables of a task that is about to start, or raise RejectedError."""
        return self._payloads(container).variables()

    def saved_variables(self) -> dict[str, str]:
        """Return the secret variables of a running task, which needs no manager. Blocks."""
        if not self._has_variables:
            return {}
        try:
            return dict(json.loads(self._store.read(self._task_id, _VARIABLES_FILE)))
        except (OSError, ValueError, TypeError) as error:
            log.warning(
                "failed to read secret variables; restart the task to give them to its commands",
                extra=fields(task=self._task_id, reason=error),
            )
            return {}

    async def write(
        self,
        container: api.ContainerSpec,
        account: Account,
        variables: Mapping[str, str] | None = None,
    ) -> None:
        """Write the task's files for the account. Raise RejectedError on failure."""
        if self._required:
            files = plan(container, self._payloads(container), account)
            if self._has_variables and variables is not None:
                data, owner = json.dumps(variables).encode(), (os.geteuid(), os.getegid())
                files.append(Credential(_VARIABLES_FILE, data, _VARIABLES_MODE, *owner))
            await asyncio.to_thread(self._store.write, self._task_id, files, account)

    async def replace(self, container: api.ContainerSpec, account: Account) -> None:
        """Replace the files of a running task. Raise RejectedError on failure."""
        files = plan(container, self._payloads(container), account)
        await asyncio.to_thread(self._store.replace, self._task_id, files)

    async def discard(self) -> None:
        """Remove the files of a task that has exited or will never start."""
        if self._required:
            await asyncio.to_thread(self._store.discard, self._task_id)


def _populate(directory: Path, files: Iterable[Credential], account: Account) -> None:
    directory.parent.chmod(_TRAVERSE_MODE)
    remove_tree(directory)
    directory.mkdir(mode=_WRITABLE_DIR_MODE)
    for file in files:
        _write(directory, file)
    for path, _, _ in os.walk(directory, topdown=False):
        _grant_access(Path(path), account)


def _replace_files(directory: Path, files: Sequence[Credential]) -> None:
    """Write all files before the first is renamed, so that a full tmpfs changes none."""
    staging = directory.with_suffix(".new")
    remove_tree(staging)
    staging.mkdir(mode=_WRITABLE_DIR_MODE)
    try:
        for file in files:
            _write(staging, file)
        for file in files:
            target = Path(file.target)
            with _writable(directory.parent.resolve() / directory.name / target.parent) as parent:
                os.rename(staging / target, target.name, dst_dir_fd=parent)
    finally:
        remove_tree(staging)


@contextlib.contextmanager
def _writable(directory: Path) -> Iterator[int]:
    """Open a directory for changes. It belongs to the task's user if it has no ACL."""
    with contextlib.ExitStack() as stack:
        descriptor = stack.enter_context(trusted_paths.open_directory(str(directory), create=False))
        if os.geteuid():
            os.fchmod(descriptor, _WRITABLE_DIR_MODE)
            stack.callback(os.fchmod, descriptor, _READ_ONLY_DIR_MODE)
        yield descriptor


def _write(directory: Path, file: Credential) -> None:
    path = directory / file.target
    path.parent.mkdir(mode=_WRITABLE_DIR_MODE, parents=True, exist_ok=True)
    flags = os.O_WRONLY | os.O_CREAT | os.O_EXCL | os.O_NOFOLLOW
    with os.fdopen(os.open(path, flags, _DEFAULT_FILE_MODE), "wb") as out:
        os.fchown(out.fileno(), file.uid, file.gid)
        os.fchmod(out.fileno(), file.mode)
        out.write(file.data)


def _grant_access(directory: Path, account: Account) -> None:
    """Let the task's user read a directory but not change it, if the file system has ACLs."""
    directory.chmod(_READ_ONLY_DIR_MODE)
    if account.uid == os.geteuid():
        return
    read = os.R_OK | os.X_OK
    entries = {_ACL_OWNER: read, _ACL_USER: read, _ACL_GROUP: 0, _ACL_MASK: read, _ACL_OTHER: 0}
    acl = b"".join(_ACL_ENTRY.pack(tag, access, account.uid) for tag, access in entries.items())
    try:
        os.setxattr(directory, "system.posix_acl_access", _ACL_VERSION + acl)
    except OSError as error:
        if error.errno != errno.ENOTSUP:
            raise
        os.chown(directory, account.uid, account.gid)


def _entries(base: Path) -> Iterator[Path]:
    with contextlib.suppress(OSError):
        yield from base.iterdir()
