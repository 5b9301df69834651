"""Give a task its own copies of the writable directories of its release.

    writable/<task>/<number>    a copy, which the task's mount namespace shows in its place

A copy is made before each start, so nothing records whether it is complete.
"""

import asyncio
import contextlib
import errno
import os
import stat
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
    try:
        process = await asyncio.create_subprocess_exec(
            *("cp", "-a", source, target),
            stdin=asyncio.subprocess.DEVNULL,
            stderr=asyncio.subprocess.PIPE,
            cwd="/",
            env={"PATH": _PATH},
            user=owner[0],
            group=owner[1],
            extra_groups=(),
            start_new_session=True,
        )
    except OSError as error:
        raise ArtifactError(f"cannot run cp: {error.strerror}") from error
    try:
        _, output = await process.communicate()
    except BaseException:
        with contextlib.suppress(ProcessLookupError):
            process.kill()
        await process.wait()
        raise
    if process.returncode:
        reason = output.decode(errors="replace").partition("\n")[0]
        if reason.endswith(os.strerror(errno.ENOSPC)):
            raise limits.disk_error(OSError(errno.ENOSPC, reason), target)
        reason = reason[-_MAX_ERROR_CHARS:] or f"cp ended with status {process.returncode}"
        raise ArtifactError(f"cannot copy the writable directory {source.name}: {reason}")
