"""Convert a service's `volumes` and `tmpfs` entries to mounts."""

import os
from collections.abc import Mapping
from typing import Any, Final

import click

from swarmd import api
from swarmd.ctl.compose.errors import ComposeError, KeyPath
from swarmd.ctl.compose.objects import Section, full_name, stack_labels
from swarmd.ctl.compose.project import LoadContext
from swarmd.ctl.values import parse_tmpfs

_Type: Final = api.Mount.Type
_Propagation: Final = api.Mount.BindOptions.Propagation
_OPTIONS: Final = ("bind", "volume", "tmpfs")
_GROUP_PREFIX: Final = "group:"


def build_mounts(
    stack: str,
    service: Mapping[str, Any],
    volumes: Section,
    context: LoadContext,
    key_path: KeyPath,
) -> list[api.Mount]:
    """Build the mounts of a canonical service definition, or raise ComposeError."""
    mounts = []
    for index, entry in enumerate(service.get("volumes", ())):
        entry_path = (*key_path, "volumes", index)
        _validate(entry, entry_path)
        mount = _build_mount(entry)
        if entry["type"] == "bind":
            mount.source = absolute_path(entry["source"], context)
        elif entry["type"] in ("volume", "cluster") and mount.source:
            _resolve_volume(stack, mount, volumes, entry_path)
        mounts.append(mount)
    return mounts + [_build_tmpfs(text, (*key_path, "tmpfs")) for text in service.get("tmpfs", ())]


def _validate(entry: Mapping[str, Any], key_path: KeyPath) -> None:
    kind = entry["type"]
    for name in _OPTIONS:
        if entry.get(name) and name != kind and (name, kind) != ("bind", "npipe"):
            raise ComposeError(f"{name} options cannot be used with type {kind}", key_path)
    if kind in ("bind", "npipe", "cluster") and not entry.get("source"):
        raise ComposeError(f"a {kind} mount needs a source", key_path)
    if kind == "tmpfs" and entry.get("source"):
        raise ComposeError("a tmpfs mount cannot have a source", key_path)


def _build_mount(entry: Mapping[str, Any]) -> api.Mount:
    mount = api.Mount(
        type=_Type.Value(entry["type"].upper()),
        source=entry.get("source", ""),
        target=entry["target"],
        readonly=entry.get("read_only", False),
        consistency=api.Mount.Consistency.Value(entry.get("consistency", "default").upper()),
    )
    bind, volume, tmpfs = (entry.get(name, {}) for name in _OPTIONS)
    if bind:
        mount.bind_options.propagation = _Propagation.Value(
            bind.get("propagation", "rprivate").upper()
        )
        mount.bind_options.createmountpoint = bind.get("create_host_path", False)
    if volume:
        mount.volume_options.nocopy = volume.get("nocopy", False)
        mount.volume_options.subpath = volume.get("subpath", "")
    if tmpfs:
        mount.tmpfs_options.size_bytes = tmpfs.get("size", 0)
        mount.tmpfs_options.mode = tmpfs.get("mode", 0)
    return mount


def absolute_path(source: str, context: LoadContext) -> str:
    """Resolve a path against the project directory. Windows paths are returned unchanged."""
    if source.startswith("~"):
        source = context.environment.get("HOME", "~") + source[1:]
    if source.startswith(("\\\\", "~")) or source[1:2] == ":":
        return source
    return os.path.normpath(context.path(source))


def _resolve_volume(stack: str, mount: api.Mount, volumes: Section, key_path: KeyPath) -> None:
    name = mount.source
    is_cluster = mount.type == _Type.CLUSTER
    if is_cluster and name.startswith(_GROUP_PREFIX):
        return
    if name not in volumes:
        raise ComposeError(f"volume {name} is not defined in the top-level volumes", key_path)
    volume = volumes[name]
    mount.source = full_name(stack, name, volumes)
    if is_cluster or volume.get("external"):
        return
    mount.volume_options.labels.update(stack_labels(stack, volume.get("labels")))
    if "driver" in volume or "driver_opts" in volume:
        mount.volume_options.driver_config.name = volume.get("driver", "")
        mount.volume_options.driver_config.options.update(volume.get("driver_opts", {}))


def _build_tmpfs(text: str, key_path: KeyPath) -> api.Mount:
    try:
        return parse_tmpfs(text)
    except click.BadParameter as error:
        raise ComposeError(error.message, key_path) from error
