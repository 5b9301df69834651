"""Parse mount flags and apply them to a service spec."""

import re
from collections.abc import Callable, Collection, Mapping
from pathlib import Path
from typing import Any, Final

import click

from swarmd import api
from swarmd.api.enums import enum_name
from swarmd.ctl.values import Strings, flatten, parse_bytes, parse_tmpfs

_Type: Final = api.Mount.Type
_OCTAL: Final = 8


def merge_mounts(spec: api.ServiceSpec, flags: Mapping[str, Any]) -> None:
    """Apply the mount flags to the spec. Raise BadParameter for an invalid value."""
    container = spec.task.container
    if "mount_rm" in flags:
        _remove_mounts(container, flags["mount_rm"])
    mounts = [
        *(
            _parse_source_and_target(text, _Type.BIND, "--bind")
            for text in flatten(flags.get("bind", ()))
        ),
        *(_parse_volume(text) for text in flatten(flags.get("volume", ()))),
        *(parse_tmpfs(text) for text in flags.get("tmpfs", ())),
        *(
            _parse_source_and_target(text, _Type.NPIPE, "--npipe")
            for text in flatten(flags.get("npipe", ()))
        ),
    ]
    container.mounts.extend(mounts)
    for text in flags.get("mount_add", ()):
        added = parse_mount(text)
        _remove_mounts(container, [added.target])
        container.mounts.append(added)


def _remove_mounts(container: api.ContainerSpec, targets: Collection[str]) -> None:
    kept = [mount for mount in container.mounts if mount.target not in targets]
    if len(kept) != len(container.mounts):
        del container.mounts[:]
        container.mounts.extend(kept)


def parse_mount(text: str) -> api.Mount:
    """Parse Docker's `type=volume,source=NAME,target=PATH,...` syntax, or raise BadParameter."""
    mount = api.Mount(type=_Type.VOLUME)
    for field in Strings().convert(text, None, None):
        key, separator, value = field.partition("=")
        setter = _SETTERS.get(key.lower())
        if setter is None or (not separator and key.lower() not in _SWITCHES):
            raise click.BadParameter(
                f"{field!r} in {text!r} is not a mount option", param_hint="--mount"
            )
        setter(mount, value)
    _validate(mount, text)
    return mount


def _validate(mount: api.Mount, text: str) -> None:
    problem = ""
    if not mount.target:
        problem = "has no target=PATH"
    elif mount.type == _Type.BIND and not mount.source:
        problem = "has no source=PATH, which a bind mount needs"
    elif mount.type == _Type.TMPFS and mount.source:
        problem = "has a source, which a tmpfs mount does not support"
    for kind, options in _OPTIONS.items():
        is_set = any(field.name == options for field, _ in mount.ListFields())
        if is_set and mount.type not in kind:
            name = enum_name(_Type, mount.type).lower()
            problem = f"mixes the type {name} with {options.replace('_', ' ')}"
    if problem:
        raise click.BadParameter(f"{text!r} {problem}", param_hint="--mount")


def _parse_enum(enum: Any, value: str) -> Any:
    name = value.upper()
    if name not in enum.keys():  # noqa: SIM118 - a protobuf enum, not a dict
        known = ", ".join(key.lower() for key in enum.keys())  # noqa: SIM118
        raise click.BadParameter(f"{value!r} is not one of {known}", param_hint="--mount")
    return enum.Value(name)


def _parse_bool(value: str) -> bool:
    if value.lower() not in ("", "1", "true", "0", "false"):
        raise click.BadParameter(f"{value!r} is neither true nor false", param_hint="--mount")
    return value.lower() in ("", "1", "true")


def _set_source(mount: api.Mount, value: str) -> None:
    mount.source = str(Path(value).absolute()) if value.startswith(".") else value


def _set_recursive(mount: api.Mount, value: str) -> None:
    fields = {
        "enabled": None,
        "disabled": "nonrecursive",
        "writable": "readonlynonrecursive",
        "readonly": "readonlyforcerecursive",
    }
    if value not in fields:
        raise click.BadParameter(
            f"{value!r} is not one of {', '.join(fields)}", param_hint="--mount"
        )
    if field := fields[value]:
        setattr(mount.bind_options, field, True)


def _parse_pair(value: str) -> dict[str, str]:
    key, _, text = value.partition("=")
    return {key: text}


def _set_tmpfs_mode(mount: api.Mount, value: str) -> None:
    if not re.fullmatch("[0-7]+", value):
        raise click.BadParameter(f"{value!r} is not a mode such as 1777", param_hint="--mount")
    mount.tmpfs_options.mode = int(value, _OCTAL)


_SWITCHES: Final = frozenset({"readonly", "ro", "volume-nocopy", "bind-create-src"})
_OPTIONS: Final = {
    (_Type.BIND,): "bind_options",
    (_Type.VOLUME, _Type.CLUSTER): "volume_options",
    (_Type.TMPFS,): "tmpfs_options",
}
_SETTERS: Final[Mapping[str, Callable[[api.Mount, str], None]]] = {
    "type": lambda m, v: setattr(m, "type", _parse_enum(_Type, v)),
    "source": _set_source,
    "src": _set_source,
    "target": lambda m, v: setattr(m, "target", v),
    "dst": lambda m, v: setattr(m, "target", v),
    "destination": lambda m, v: setattr(m, "target", v),
    "readonly": lambda m, v: setattr(m, "readonly", _parse_bool(v)),
    "ro": lambda m, v: setattr(m, "readonly", _parse_bool(v)),
    "consistency": lambda m, v: setattr(m, "consistency", _parse_enum(api.Mount.Consistency, v)),
    "bind-propagation": lambda m, v: setattr(
        m.bind_options, "propagation", _parse_enum(api.Mount.BindOptions.Propagation, v)
    ),
    "bind-recursive": _set_recursive,
    "bind-create-src": lambda m, v: setattr(m.bind_options, "createmountpoint", _parse_bool(v)),
    "volume-subpath": lambda m, v: setattr(m.volume_options, "subpath", v),
    "volume-nocopy": lambda m, v: setattr(m.volume_options, "nocopy", _parse_bool(v)),
    "volume-label": lambda m, v: m.volume_options.labels.update(_parse_pair(v)),
    "volume-driver": lambda m, v: setattr(m.volume_options.driver_config, "name", v),
    "volume-opt": lambda m, v: m.volume_options.driver_config.options.update(_parse_pair(v)),
    "tmpfs-size": lambda m, v: setattr(
        m.tmpfs_options, "size_bytes", parse_bytes(v, "--mount tmpfs-size")
    ),
    "tmpfs-mode": _set_tmpfs_mode,
}


def _parse_source_and_target(text: str, kind: api.Mount.Type.ValueType, flag: str) -> api.Mount:
    source, separator, target = text.partition(":")
    readonly = target.endswith(":ro")
    target = re.sub(":r[ow]$", "", target)
    if not separator or not source or not target or (target.startswith("/") and ":" in target):
        raise click.BadParameter(f"{text!r} is not source:target[:ro]", param_hint=flag)
    mount = api.Mount(type=kind, target=target, readonly=readonly)
    _set_source(mount, source)
    return mount


def _parse_volume(text: str) -> api.Mount:
    if ":" in text or not text:
        raise click.BadParameter(f"{text!r} is not a target path", param_hint="--volume")
    return api.Mount(type=_Type.VOLUME, target=text)
