"""Validate and interpret the mounts of host processes."""

import json
import re
from typing import Final

from swarmd import api
from swarmd.errors import InvalidArgumentError

_SHARED: Final = (api.Mount.BindOptions.SHARED, api.Mount.BindOptions.RSHARED)
_TMPFS_OPTION: Final = re.compile(r"(no)?exec|nosuid|nodev|(uid|gid|nr_inodes)=[0-9]{1,10}")
_GO_MODE_BITS: Final = {1 << 20: 0o1000, 1 << 22: 0o2000}  # sticky and setgid in os.FileMode


def check(mount: api.Mount) -> None:
    """Raise InvalidArgumentError if a host process cannot use the mount."""
    try:
        _check(mount)
    except ValueError as error:
        raise InvalidArgumentError(f"mounts: {mount.target}: {error}") from error


def _check(mount: api.Mount) -> None:
    if mount.volume_options.subpath:
        raise ValueError("a host process cannot mount a subpath of a volume")
    if mount.type == api.Mount.CLUSTER:
        return
    if mount.type not in (api.Mount.BIND, api.Mount.TMPFS):
        raise ValueError(
            "a host process cannot use a Docker volume; use a bind mount or --data-directory"
        )
    if not _is_absolute(mount.target) or not mount.target.strip("/."):
        raise ValueError("the target must be an absolute path other than /")
    if mount.type == api.Mount.BIND and not _is_absolute(mount.source):
        raise ValueError(f'the source "{mount.source}" is not an absolute path')
    if mount.bind_options.propagation in _SHARED or mount.bind_options.nonrecursive:
        raise ValueError("a host process cannot use shared or non-recursive bind mounts")
    for option in map("=".join, parse_tmpfs_options(mount.tmpfs_options.options)):
        if not _TMPFS_OPTION.fullmatch(option):
            raise ValueError(f"unsupported tmpfs option {option}; use exec, uid, gid or nr_inodes")


def _is_absolute(path: str) -> bool:
    return path.startswith("/") and "\0" not in path


def parse_tmpfs_options(text: str) -> list[list[str]]:
    """Parse Docker Engine's JSON list of lists or the `noexec,uid=1` syntax. Raise ValueError."""
    if not text.startswith("["):
        return [option.split("=", 1) for option in text.split(",") if option]
    try:
        options = json.loads(text)
    except (ValueError, RecursionError) as error:
        raise ValueError(f"invalid tmpfs options {text}: {error}") from error
    if not all(isinstance(option, list) for option in options):
        raise ValueError(f"tmpfs options {text} are not a list of lists")
    return [[str(part) for part in option] for option in options]


def tmpfs_settings(mount: api.Mount) -> tuple[str, bool]:
    """Return the kernel's options for a valid tmpfs mount, and whether programs on it can run."""
    tmpfs = mount.tmpfs_options
    options = list(map("=".join, parse_tmpfs_options(tmpfs.options)))
    if tmpfs.size_bytes > 0:
        options.append(f"size={tmpfs.size_bytes}")
    if tmpfs.mode:
        special = sum(bit for go_bit, bit in _GO_MODE_BITS.items() if tmpfs.mode & go_bit)
        options.append(f"mode={tmpfs.mode & 0o7777 | special:o}")
    return ",".join(option for option in options if "=" in option), "exec" in options
