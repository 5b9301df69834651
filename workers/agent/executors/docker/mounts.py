"""Convert a container spec's mounts to the Engine API format."""

from collections.abc import Sequence
from pathlib import PurePosixPath
from typing import Any, Final

from google.protobuf.message import Message

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.rules.runtime.host_mounts import parse_tmpfs_options
from workers.agent.executors import MountedVolume
from workers.agent.executors.errors import RejectedError

_Type = api.Mount.Type
_NAMES: Final = {
    _Type.BIND: "bind",
    _Type.VOLUME: "volume",
    _Type.TMPFS: "tmpfs",
    _Type.CLUSTER: "cluster",
}
_UNSUPPORTED: Final = {_Type.NPIPE: "named pipes are supported only on Windows"}


def mounts(
    spec: api.ContainerSpec, volumes: Sequence[MountedVolume] = ()
) -> tuple[list[dict[str, Any]], list[dict[str, Any]]]:
    """Validate the spec's mounts and return them as (mounts, block devices).

    `volumes` are the cluster volumes in mount order. Raise RejectedError if a mount is invalid.
    """
    for mount in spec.mounts:
        _check(mount)
    cluster_mounts = [mount for mount in spec.mounts if mount.type == _Type.CLUSTER]
    if len(cluster_mounts) != len(volumes):
        raise _mount_error(cluster_mounts[-1], "no volume is assigned to this mount")
    pairs = list(zip(cluster_mounts, volumes, strict=True))
    binds = [_mount(mount) for mount in spec.mounts if mount.type != _Type.CLUSTER]
    binds += [_volume(mount, volume) for mount, volume in pairs if not volume.is_block]
    return binds, [_device(mount, volume) for mount, volume in pairs if volume.is_block]


def host_paths(spec: api.ContainerSpec, volumes: Sequence[MountedVolume]) -> list[str]:
    """Return the paths that a container mounts from its host."""
    sources = [mount.source for mount in spec.mounts if mount.type == _Type.BIND]
    return sources + [volume.path for volume in volumes]


def describe_remote_volumes(spec: api.ContainerSpec) -> str:
    """Name the volumes for which the engine may wait indefinitely, or return an empty string."""
    names = [
        f"volume {mount.source or mount.target}"
        for mount in spec.mounts
        if (driver := mount.volume_options.driver_config).options
        or driver.name not in ("", "local")
    ]
    return f"Docker Engine, which may be waiting for {' or '.join(names)}" if names else ""


def read_only_file(source: str, target: str) -> dict[str, Any]:
    """Return a read-only bind mount for a host file."""
    return {"Type": "bind", "Source": source, "Target": target, "ReadOnly": True}


def _volume(mount: api.Mount, volume: MountedVolume) -> dict[str, Any]:
    """Return the bind mount for a cluster volume's host directory."""
    return {
        "Type": "bind",
        "Source": volume.path,
        "Target": mount.target,
        "ReadOnly": mount.readonly,
    }


def _device(mount: api.Mount, volume: MountedVolume) -> dict[str, Any]:
    return {
        "PathOnHost": volume.path,
        "PathInContainer": mount.target,
        "CgroupPermissions": "r" if mount.readonly else "rw",
    }


def _mount(mount: api.Mount) -> dict[str, Any]:
    config: dict[str, Any] = {
        "Type": _NAMES[mount.type],
        "Source": mount.source,
        "Target": mount.target,
        "ReadOnly": mount.readonly,
    }
    if mount.HasField("bind_options"):
        config["BindOptions"] = _bind_options(mount.bind_options)
    if mount.HasField("volume_options"):
        config["VolumeOptions"] = _volume_options(mount.volume_options)
    if mount.HasField("tmpfs_options"):
        config["TmpfsOptions"] = _tmpfs_options(mount)
    return config


def _check(mount: api.Mount) -> None:
    """Validate a mount. With the wrong kind of source, the engine confuses binds and volumes."""
    if mount.type not in _NAMES:
        reason = _UNSUPPORTED.get(mount.type, f"unknown mount type {mount.type}")
        raise _mount_error(mount, reason)
    if not PurePosixPath(mount.target).is_absolute():
        raise _mount_error(mount, "the target is not an absolute path")
    is_absolute = PurePosixPath(mount.source).is_absolute()
    if mount.type == _Type.BIND and not is_absolute:
        raise _mount_error(mount, f"the source {mount.source or '(empty)'} is not an absolute path")
    if mount.type == _Type.VOLUME and is_absolute:
        raise _mount_error(mount, f"the source {mount.source} is a path, not the name of a volume")
    if mount.type == _Type.TMPFS and mount.source:
        raise _mount_error(mount, "a tmpfs mount cannot have a source")
    _check_options(mount)


def _check_options(mount: api.Mount) -> None:
    options: tuple[tuple[Message, str, int], ...] = (
        (mount.bind_options, "bind_options", _Type.BIND),
        (mount.volume_options, "volume_options", _Type.VOLUME),
        (mount.tmpfs_options, "tmpfs_options", _Type.TMPFS),
    )
    for message, field, mount_type in options:
        if mount.type != mount_type and message.ByteSize():
            raise _mount_error(mount, f"a mount of type {_NAMES[mount.type]} cannot have {field}")


def _mount_error(mount: api.Mount, reason: str) -> RejectedError:
    return RejectedError(f"mounts: {mount.target or 'no target'}: {reason}")


def _bind_options(options: api.Mount.BindOptions) -> dict[str, Any]:
    propagation = enum_name(api.Mount.BindOptions.Propagation, options.propagation).lower()
    flags = {
        "NonRecursive": options.nonrecursive,
        "CreateMountpoint": options.createmountpoint,
        "ReadOnlyNonRecursive": options.readonlynonrecursive,
        "ReadOnlyForceRecursive": options.readonlyforcerecursive,
    }
    return {"Propagation": propagation, **{name: True for name, is_set in flags.items() if is_set}}


def _volume_options(options: api.Mount.VolumeOptions) -> dict[str, Any]:
    config: dict[str, Any] = {"NoCopy": options.nocopy, "Labels": dict(options.labels)}
    if options.subpath:
        config["Subpath"] = options.subpath
    if options.HasField("driver_config"):
        driver = options.driver_config
        config["DriverConfig"] = {"Name": driver.name, "Options": dict(driver.options)}
    return config


def _tmpfs_options(mount: api.Mount) -> dict[str, Any]:
    options = mount.tmpfs_options
    config: dict[str, Any] = {"SizeBytes": options.size_bytes, "Mode": options.mode}
    if options.options:
        try:
            config["Options"] = parse_tmpfs_options(options.options)
        except ValueError as error:
            raise _mount_error(mount, str(error)) from error
    return config
