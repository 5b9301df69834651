"""Give a task its own copies of the writable directories of its release.

    writable/<task>/<number>    a copy, which the task's mount namespace shows in its place

A copy is made before each start, so nothing records whether it is complete.

A node that cannot create mounts seals a read-only release when it builds it: it removes the write
permissions outside those directories, which the release's tasks then share.
"""

import asyncio
import contextlib
import errno
import os
import re
import stat
from collections.abc import Iterable
from pathlib import Path
from typing import Final

from swarmd.features.artifacts import limits
from swarmd.features.artifacts.limits import ArtifactError
from swarmd.state.artifact_dirs import make_traversable
from swarmd.state.state_dir import PRIVATE_DIR
from swarmd.system.files import trusted_paths
from swarmd.system.trees import remove_tree

_MAX_ERROR_CHARS: Final = 300
_PATH: Final = "/usr/bin:/bin"


def copies(directory: Path, paths: tuple[str, ...]) -> dict[str, Path]:
    """Return the location of each path's copy in a task's directory."""
    return {path: directory / str(number) for number, path in enumerate(paths)}


def create_mount_point(release: Path, path: Path) -> None:
    """Create a directory in a release if it is missing, or raise ArtifactError. Blocks.

    No link is followed, because the setup command of a root task can create trusted ones.
    """
    top = release.parent.resolve() / release.name
    try:
        for part in (*reversed(path.parents), path):
            with contextlib.suppress(FileNotFoundError):
                if not stat.S_ISDIR(mode := (top / part).lstat().st_mode):
                    kind = "a symbolic link" if stat.S_ISLNK(mode) else "a file"
                    raise ArtifactError(
                        f"{path} cannot be writable, because {part} is {kind}; name a directory"
                        " in --artifact-writable"
                    )
        if not (top / path).exists():  # On a stalled disk, mkdir blocks even if it exists.
            with trusted_paths.open_directory(str(top / path), create=True):
                pass
    except OSError as error:
        raise limits.disk_error(error, top / path) from error


def create_directory(directory: Path, owner: tuple[int, int]) -> None:
    """Replace a task's directory with an empty one, or raise ArtifactError. Blocks."""
    remove_tree(directory, of_task=True)
    try:
        make_traversable(directory.parent)
        directory.mkdir(PRIVATE_DIR)
        os.chown(directory, *owner)
    except OSError as error:
        raise limits.disk_error(error, directory) from error


async def copy(source: Path, target: Path, owner: tuple[int, int]) -> None:
    """Copy a directory with the permissions of the task's user, or raise ArtifactError."""
    if reason := await _run_as(owner, "cp", "-a", source, target):
        if reason.endswith(os.strerror(errno.ENOSPC)):
            raise limits.disk_error(OSError(errno.ENOSPC, reason), target)
        raise ArtifactError(f"cannot copy the writable directory {source.name}: {reason}")


async def set_modes(release: Path, kept: Iterable[Path], mode: str, owner: tuple[int, int]) -> None:
    """Change the modes in a release, outside the kept directories, or raise ArtifactError.

    A file with several names is skipped, because it may also be in a package manager's cache.
    """
    command = ["find", str(release)]
    for path in kept:
        command += ["-path", re.sub(r"[][*?\\]", r"\\\g<0>", str(release / path)), "-prune", "-o"]
    command += ["(", "-type", "d", "-o", "-type", "f", "-links", "1", ")"]
    if reason := await _run_as(owner, *command, "-exec", "chmod", mode, "{}", "+"):
        raise ArtifactError(f"cannot change the release's file modes: {reason}")


async def _run_as(owner: tuple[int, int], *command: str | Path) -> str:
    """Run a command as the task's user, and return why it has failed, or ""."""
    is_root = os.geteuid() == 0
    try:
        process = await asyncio.create_subprocess_exec(
            *command,
            stdin=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            cwd="/",
            env={"PATH": _PATH},
            user=owner[0] if is_root else None,
            group=owner[1] if is_root else None,
            extra_groups=() if is_root else None,
            start_new_session=True,
        )
    except OSError as error:
        return f"cannot run {command[0]}: {error.strerror}"
    try:
        _, output = await process.communicate()
    except BaseException:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        raise
    if not process.returncode:
        return ""
    reason = output.decode(errors="replace").partition("\n")[0]
    return reason[-_MAX_ERROR_CHARS:] or f"{command[0]} ended with status {process.returncode}"
