"""Keep the stored form of settings that another client merely writes differently.

Managers of every release replace a task if its spec differs in any way from the service's. Clients
disagree about empty messages, defaults, the order of lists and the form of image names. Applying
this to each new spec, instead of normalizing the stored ones, works with any leader and restarts
nothing during an upgrade.
"""

from pathlib import PurePosixPath
from typing import Any, Final

from swarmd import api
from swarmd.api import images
from swarmd.rules import defaults
from swarmd.rules.runtime import security_options

_SECTIONS: Final = frozenset({"task", "container"})
"""The messages whose fields are separate settings."""
_WORLD_READABLE: Final = 0o444


def keep_stored_form(spec: api.ServiceSpec, stored: api.ServiceSpec) -> None:
    """Replace each setting of `spec` with the stored one if both have the same effect."""
    if spec == stored or not (spec.task.HasField("container") and stored.task.container.image):
        return
    if images.is_host(spec.task.container.image) != images.is_host(stored.task.container.image):
        return  # host processes and containers have different defaults
    _copy_equal_fields(spec, stored, _normalize(spec), _normalize(stored))


def _copy_equal_fields(target: Any, source: Any, normal_target: Any, normal_source: Any) -> None:
    messages = (target, source, normal_target, normal_source)
    new, old, normal_new, normal_old = (
        {field.name: value for field, value in message.ListFields()} for message in messages
    )
    for name in new.keys() | old.keys():
        if name in _SECTIONS:
            _copy_equal_fields(*(getattr(message, name) for message in messages))
        elif new.get(name) != old.get(name) and normal_new.get(name) == normal_old.get(name):
            target.ClearField(name)
            target.MergeFrom(type(target)(**{name: old.get(name)}))


def _normalize(original: api.ServiceSpec) -> api.ServiceSpec:
    spec = api.ServiceSpec()
    spec.CopyFrom(original)
    task = spec.task
    task.CopyFrom(defaults.interpolate(original).task)
    _normalize_container(task.container)
    _clear_empty(task.resources, "limits", "reservations")
    _clear_empty(task.restart, "window")
    _normalize_placement(task.placement)
    for attachment in task.networks:
        attachment.aliases[:] = sorted(set(attachment.aliases))
    _sort(task.networks)
    _sort(spec.endpoint.ports)
    _clear_empty(spec, "endpoint")
    _clear_empty(spec.update, "delay")
    _clear_empty(spec.rollback, "delay")
    return spec


def _normalize_placement(placement: api.Placement) -> None:
    _sort(placement.constraints)
    # The Docker CLI lists every manifest of an image, including variants and attestations.
    platforms = {(item.os, item.architecture) for item in placement.platforms}
    placement.ClearField("platforms")
    for system, architecture in sorted(platforms - {("unknown", "unknown")}):
        placement.platforms.add(os=system, architecture=architecture)


def _normalize_container(container: api.ContainerSpec) -> None:
    if images.is_host(container.image):
        # The Docker CLI sends root if a file names no owner, and anyone can read these files.
        references: list[Any] = [*container.secrets, *container.configs]
        for file in (item.file for item in references if item.file.mode == _WORLD_READABLE):
            file.uid, file.gid = file.uid or "0", file.gid or "0"
    if name := images.image_name(container.image):
        digest = container.image.partition("@")[2]
        container.image = f"{name.domain}/{name.path}:{name.tag}@{digest}"
    # These sorts are stable, because the order of entries with the same name matters.
    container.env.sort(key=lambda entry: entry.partition("=")[0])
    container.hosts.sort(key=lambda entry: entry.split()[1:])
    container.ulimits.sort(key=lambda limit: limit.name)
    container.mounts.sort(key=lambda mount: mount.target)
    for mount in container.mounts:
        if mount.type == api.Mount.BIND:
            mount.source = str(PurePosixPath(mount.source))
        mount.ClearField("consistency")  # has no effect on Linux, so the Engine API drops it
        _clear_empty(mount.volume_options, "driver_config")
        _clear_empty(mount, "volume_options", "tmpfs_options")
    for names in (container.capability_add, container.capability_drop):
        names[:] = security_options.capability_list(names)
    _sort(container.secrets)
    _sort(container.configs)
    _clear_empty(container.healthcheck, "interval", "timeout", "start_period", "start_interval")
    _clear_empty(container, "healthcheck", "privileges")


def _sort(entries: Any) -> None:
    if entries:  # any write would create the parent message
        entries.sort(key=str)


def _clear_empty(message: Any, *names: str) -> None:
    for name in names:
        if message.HasField(name) and not getattr(message, name).ByteSize():
            message.ClearField(name)
