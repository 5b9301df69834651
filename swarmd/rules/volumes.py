"""Helpers for cluster volumes."""

from typing import Final

from swarmd import api

FAILURE: Final = "swarmd.failure"
"""The key of the annotation index that records why creation or deletion failed.

Volumes have no status field, and clients preserve indices.
"""
_Scope = api.VolumeAccessMode.Scope
_Sharing = api.VolumeAccessMode.Sharing
SCOPES: Final = {"single": _Scope.SINGLE_NODE, "multi": _Scope.MULTI_NODE}
SHARINGS: Final = {
    "none": _Sharing.NONE,
    "readonly": _Sharing.READ_ONLY,
    "onewriter": _Sharing.ONE_WRITER,
    "all": _Sharing.ALL,
}
AVAILABILITIES: Final = {
    name.lower(): value for name, value in api.VolumeSpec.VolumeAvailability.items()
}


def failure(volume: api.Volume) -> str:
    """Return why the volume could not be created or deleted, or "" if nothing failed."""
    indices = volume.spec.annotations.indices
    return next((entry.val for entry in indices if entry.key == FAILURE), "")


def status(volume: api.Volume) -> str:
    """Return the status as shown by `docker volume ls --cluster`."""
    if volume.pending_delete:
        return "pending removal"
    if not volume.volume_info.volume_id:
        return "pending creation"
    count = len(volume.publish_status)
    if not count:
        return "created"
    return f"in use ({count} node{'s' if count > 1 else ''})"


def local_data(spec: api.TaskSpec) -> list[str]:
    """Return the named local volumes and writable bind mounts, which another host would lack."""
    return [mount.source for mount in spec.container.mounts if _is_local_data(mount)]


def _is_local_data(mount: api.Mount) -> bool:
    if mount.type == api.Mount.BIND:
        return not (mount.readonly or mount.source.endswith(".sock"))
    driver = mount.volume_options.driver_config
    is_elsewhere = driver.options.get("type") in ("nfs", "nfs4", "cifs", "smb3", "ceph", "tmpfs")
    is_local = driver.name in ("", "local") and not is_elsewhere
    return mount.type == api.Mount.VOLUME and bool(mount.source) and is_local
