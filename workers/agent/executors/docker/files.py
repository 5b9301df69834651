"""Store the secrets and configs of running containers on a tmpfs.

The files are `<tmpfs>/swarmd-<owner>/<task>/<index>`, in private directories. Each file is
bind-mounted separately, with the mode and owner that its reference specifies.
"""

import errno
import os
import stat
import threading
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path, PurePosixPath
from typing import Any, Final

from swarmd import api
from swarmd.rules.runtime import secret_env
from swarmd.system.files.memory_directory import MemoryDirectory, NoTmpfsError
from swarmd.system.trees import remove_tree
from workers.agent.executors.docker import mounts
from workers.agent.executors.errors import RejectedError
from workers.agent.executors.payloads import Payloads

_TMPFS_PATHS: Final = (Path("/run"), Path("/dev/shm"))  # noqa: S108 - private subdirectory
_PRIVATE_MODE: Final = 0o700
_SECRETS: Final = PurePosixPath("/run/secrets")
_CONFIGS: Final = PurePosixPath("/")


class TaskFiles:
    """The secret and config files of all containers on this node."""

    def __init__(self, owner: str, parents: Sequence[Path] = _TMPFS_PATHS) -> None:
        self._memory = MemoryDirectory(owner, parents)
        self._lock = threading.Lock()  # calls come from several threads, and share the directory

    def write(
        self,
        task_id: str,
        spec: api.ContainerSpec,
        payloads: Payloads,
        root: tuple[int, int] = (0, 0),
    ) -> list[dict[str, Any]]:
        """Write the spec's secrets and configs and return their mounts, or raise RejectedError.

        `root` is the host UID and GID of the container's root user.
        """
        files = [*_secrets(spec, payloads), *_configs(spec, payloads)]
        if not files:
            return []
        with self._lock:
            directory = self._directory() / task_id
            remove_tree(directory)
            directory.mkdir(mode=_PRIVATE_MODE)
        try:
            return [_write(directory / str(index), file, root) for index, file in enumerate(files)]
        except BaseException:
            remove_tree(directory)
            raise

    def replace(
        self, task_id: str, spec: api.ContainerSpec, payloads: Payloads, sources: Mapping[str, str]
    ) -> None:
        """Change the contents of a running container's files, or raise RejectedError.

        `sources` maps the targets of the container's mounts to their host paths. A bind mount is
        attached to a file's inode, so the files cannot be replaced by renaming.
        """
        contents = {}
        for file in (*_secrets(spec, payloads), *_configs(spec, payloads)):
            source = Path(sources.get(str(file.target), ""))
            if source != self.find(task_id, source.name):
                raise RejectedError(f"{file.label}: the task's file no longer exists")
            contents[source] = file.data
        try:
            with self._lock:
                _overwrite(contents)
        except OSError as error:
            raise RejectedError(f"cannot write the task's files: {error.strerror}") from error

    def ensure_directory(self, task_id: str) -> Path:
        """Return the task's directory, for additional files. Call this after `write`."""
        with self._lock:
            directory = self._directory() / task_id
            directory.mkdir(mode=_PRIVATE_MODE, exist_ok=True)
        return directory

    def find(self, task_id: str, name: str) -> Path | None:
        """Return the path of an additional file, if it exists."""
        with self._lock:
            paths = (base / task_id / name for base in self._memory.existing())
            return next(filter(Path.exists, paths), None)

    def remove(self, task_id: str) -> None:
        """Delete the task's files."""
        with self._lock:
            for base in self._memory.existing():
                remove_tree(base / task_id)
            self._memory.close()  # Removes the parent directory after the last task.

    def task_ids(self) -> set[str]:
        """Return the IDs of the tasks that have files."""
        with self._lock:
            return {
                directory.name for base in self._memory.existing() for directory in base.iterdir()
            }

    def _directory(self) -> Path:
        try:
            return self._memory.create()
        except (NoTmpfsError, OSError) as error:
            raise RejectedError(
                f"secrets and configs: no usable tmpfs on this host: {error}"
            ) from error


@dataclass(frozen=True, slots=True)
class _FileSpec:
    """A file to write. `label` identifies it in errors; `target` is its container path."""

    label: str
    target: PurePosixPath
    file: api.FileTarget
    data: bytes


def _secrets(spec: api.ContainerSpec, payloads: Payloads) -> Iterable[_FileSpec]:
    for reference in secret_env.file_references(spec):
        label = f"secrets: {reference.secret_name}"
        if reference.WhichOneof("target") != "file":
            raise RejectedError(f"{label}: the target must be a file")
        data = payloads.secret(reference.secret_id)
        yield _FileSpec(label, _SECRETS / reference.file.name, reference.file, data)


def _configs(spec: api.ContainerSpec, payloads: Payloads) -> Iterable[_FileSpec]:
    for reference in spec.configs:
        label = f"configs: {reference.config_name}"
        if reference.WhichOneof("target") != "file":
            raise RejectedError(f"{label}: the target must be a file")
        data = payloads.config(reference.config_id)
        yield _FileSpec(label, _CONFIGS / reference.file.name, reference.file, data)


def _write(path: Path, spec: _FileSpec, root: tuple[int, int]) -> dict[str, Any]:
    label, file = spec.label, spec.file
    uid, gid = _parse_id(label, "uid", file.uid), _parse_id(label, "gid", file.gid)
    descriptor = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600)
    try:
        with os.fdopen(descriptor, "wb") as writer:
            writer.write(spec.data)
            os.fchown(writer.fileno(), root[0] + uid, root[1] + gid)
            os.fchmod(writer.fileno(), stat.S_IMODE(file.mode))
    except OSError as error:
        raise RejectedError(f"{label}: cannot chown to {uid}:{gid}: {error.strerror}") from error
    return mounts.read_only_file(str(path), str(spec.target))


def _overwrite(contents: Mapping[Path, bytes]) -> None:
    """Overwrite each changed file with one write, so that it is never empty in between."""
    for path, data in contents.items():
        mode = stat.S_IMODE(path.stat().st_mode)
        path.chmod(mode | stat.S_IRUSR | stat.S_IWUSR)  # for an agent that is not root
        try:
            with path.open("r+b", buffering=0) as file:
                old = file.read()
                if old != data:
                    _write_or_restore(file.fileno(), data, old)
        finally:
            path.chmod(mode)


def _write_or_restore(descriptor: int, data: bytes, old: bytes) -> None:
    is_complete = False
    try:
        is_complete = os.pwrite(descriptor, data, 0) == len(data)
    finally:
        if not is_complete:
            os.pwrite(descriptor, old, 0)
        os.ftruncate(descriptor, len(data if is_complete else old))
    if not is_complete:
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))


def _parse_id(label: str, field: str, text: str) -> int:
    if not text:
        return 0
    if not (text.isascii() and text.isdigit()):
        raise RejectedError(f"{label}: {field} {text} is not a number")
    return int(text)
