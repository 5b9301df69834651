"""Apply flags that add and remove list entries, such as --env-add and --host-rm.

Removals are applied first, so one command can replace an entry. Other entries keep their order,
because reordering them would cause tasks to be replaced.
"""

import os
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Any

import click

from swarmd import api
from swarmd.ctl.compose import env_file, short_syntax
from swarmd.ctl.compose.errors import ComposeError
from swarmd.ctl.compose.text import MAX_FILE_BYTES
from swarmd.ctl.values import flatten, parse_options
from swarmd.rules.runtime.security_options import capability, capability_list
from swarmd.rules.scheduling import resources

Flags = Mapping[str, Any]


def merge_lists(spec: api.ServiceSpec, flags: Flags) -> None:
    """Apply all list flags to the spec. Raise BadParameter for an invalid value."""
    container = spec.task.container
    _edit_environment(container, flags)
    edit_map(
        container.sysctls,
        map(_key, flags.get("sysctl_rm", ())),
        parse_options(flags.get("sysctl_add", ())),
    )
    _edit_preferences(spec.task.placement, flags)
    _edit_ulimits(container, flags)
    _edit_generic(spec.task, flags)
    _edit_hosts(container, flags)
    _edit_capabilities(container, flags)
    for name, field in (
        ("constraint", spec.task.placement.constraints),
        ("group", container.groups),
        ("dns", container.dns_config.nameservers),
        ("dns_option", container.dns_config.options),
        ("dns_search", container.dns_config.search),
    ):
        if _has_edits(flags, name):
            _edit_list(field, flags, name)


def _has_edits(flags: Flags, name: str) -> bool:
    return f"{name}_add" in flags or f"{name}_rm" in flags


def _edit_list(field: Any, flags: Flags, name: str) -> None:
    removed, added = flags.get(f"{name}_rm", ()), flags.get(f"{name}_add", ())
    _replace(field, dict.fromkeys([*(entry for entry in field if entry not in removed), *added]))


def _replace(field: Any, values: Iterable[Any]) -> None:
    """Replace a repeated field only if its contents differ.

    Any write creates the enclosing message, and that change would cause tasks to be replaced.
    """
    kept = list(values)
    if kept != list(field):
        del field[:]
        field.extend(kept)


def edit_map(field: Any, removed: Iterable[str], added: Mapping[str, str]) -> None:
    """Remove keys from a map field, then add entries."""
    for key in removed:
        field.pop(key, None)
    field.update(added)


def labels_from_flags(flags: Flags) -> dict[str, str]:
    """Return the service labels set by `--label` and `--label-add`."""
    return parse_options([*flatten(flags.get("label", ())), *flags.get("label_add", ())])


def parse_environment(texts: Iterable[str], files: Iterable[str] = ()) -> list[str]:
    """Return KEY=VALUE entries, with those from files first. A bare KEY inherits its value."""
    lines = [f"{name}={value}" for path in files for name, value in _read_env_file(path).items()]
    return lines + [_inherit_value(text) for text in texts]


def _read_env_file(path: str) -> dict[str, str]:
    try:
        with Path(path).open("rb") as file:
            data = file.read(MAX_FILE_BYTES + 1)
        if len(data) > MAX_FILE_BYTES:
            raise click.BadParameter(f"{path} is too long", param_hint="--env-file")
        return env_file.parse_raw(path, data, os.environ)
    except OSError as error:
        reason = f"cannot read {path}: {error.strerror}"
        raise click.BadParameter(reason, param_hint="--env-file") from error
    except ComposeError as error:
        raise click.BadParameter(str(error), param_hint="--env-file") from error


def _inherit_value(text: str) -> str:
    if not _key(text):
        raise click.BadParameter("missing variable name before =", param_hint="--env")
    return f"{text}={os.environ[text]}" if "=" not in text and text in os.environ else text


def _key(text: str) -> str:
    return text.partition("=")[0]


def _edit_environment(container: api.ContainerSpec, flags: Flags) -> None:
    removed = flags.get("env_rm", ())
    added = parse_environment(flags.get("env_add", ()))
    if not (removed or added or "env_file" in flags):  # --env overrides the files' entries
        return
    kept = [entry for entry in container.env if _key(entry) not in removed]
    _replace(container.env, {_key(entry): entry for entry in (*kept, *added)}.values())


def _edit_preferences(placement: api.Placement, flags: Flags) -> None:
    removed = [
        _parse_spread(text, "--placement-pref-rm") for text in flags.get("placement_pref_rm", ())
    ]
    if removed:
        kept = [
            preference
            for preference in placement.preferences
            if preference.spread.spread_descriptor not in removed
        ]
        _replace(placement.preferences, kept)
    for text in flags.get("placement_pref_add", ()):
        descriptor = _parse_spread(text, "--placement-pref")
        placement.preferences.add().spread.spread_descriptor = descriptor


def _parse_spread(text: str, flag: str) -> str:
    strategy, _, descriptor = text.partition("=")
    if strategy.strip().lower() != "spread" or not descriptor.strip():
        raise click.BadParameter(
            f"invalid preference {text!r}: only spread is supported, as in spread=node.labels.zone",
            param_hint=flag,
        )
    return descriptor.strip()


def parse_ulimit(text: str) -> api.ContainerSpec.Ulimit:
    """Parse `name=soft[:hard]`, or raise BadParameter."""
    name, _, limits = text.partition("=")
    soft, _, hard = limits.partition(":")
    try:
        return api.ContainerSpec.Ulimit(name=name, soft=int(soft), hard=int(hard or soft))
    except ValueError as error:
        raise click.BadParameter(
            f"{text!r} is not name=soft[:hard]", param_hint="--ulimit"
        ) from error


def _edit_ulimits(container: api.ContainerSpec, flags: Flags) -> None:
    if not _has_edits(flags, "ulimit"):
        return
    removed = {_key(text) for text in flatten(flags.get("ulimit_rm", ()))}
    kept = {limit.name: limit for limit in container.ulimits if limit.name not in removed}
    added = map(parse_ulimit, flatten(flags.get("ulimit_add", ())))
    _replace(container.ulimits, (kept | {limit.name: limit for limit in added}).values())


def parse_generic_resources(text: str, flag: str) -> list[api.GenericResource]:
    """Parse a list such as `gpu=2,fpga=1`, or raise BadParameter."""
    try:
        return resources.parse(text)
    except resources.GenericResourceError as error:
        raise click.BadParameter(str(error), param_hint=flag) from error


def _edit_generic(task: api.TaskSpec, flags: Flags) -> None:
    if not _has_edits(flags, "generic_resource"):
        return
    field = task.resources.reservations.generic
    by_kind = {resource.discrete_resource_spec.kind: resource for resource in field}
    for kind in flags.get("generic_resource_rm", ()):
        if by_kind.pop(_key(kind), None) is None:
            raise click.BadParameter(
                f"{kind!r} is not reserved", param_hint="--generic-resource-rm"
            )
    for text in flags.get("generic_resource_add", ()):
        for resource in parse_generic_resources(text, "--generic-resource"):
            by_kind[resource.discrete_resource_spec.kind] = resource
    _replace(field, by_kind.values())


def _edit_hosts(container: api.ContainerSpec, flags: Flags) -> None:
    """Edit the hosts list. Flags use `name:address`; the spec uses `address name [alias...]`."""
    if not _has_edits(flags, "host"):
        return
    removed = [text.partition(":") for text in flags.get("host_rm", ())]
    kept = []
    for entry in container.hosts:
        address, *names = entry.split()
        remaining = [
            host
            for host in names
            if not any(host == name and ip in ("", address) for name, _, ip in removed)
        ]
        kept += [" ".join((address, *remaining))] if remaining else []
    added = [_parse_host(text) for text in flags.get("host_add", ())]
    _replace(container.hosts, dict.fromkeys([*kept, *added]))


def _parse_host(text: str) -> str:
    try:
        ((name, _, address),) = (entry.partition(":") for entry in short_syntax.parse_hosts([text]))
    except ComposeError as error:
        raise click.BadParameter(str(error), param_hint="--host") from error
    return f"{address} {name}"


def _edit_capabilities(container: api.ContainerSpec, flags: Flags) -> None:
    """Edit capabilities. Adding a dropped capability only cancels the drop, and vice versa."""
    added = {capability(name) for name in flags.get("cap_add", ())}
    dropped = {capability(name) for name in flags.get("cap_drop", ())} - added
    if not added and not dropped:
        return
    was_added = set(map(capability, container.capability_add))
    was_dropped = set(map(capability, container.capability_drop))
    _replace(container.capability_add, capability_list(was_added - dropped | added - was_dropped))
    _replace(container.capability_drop, capability_list(was_dropped - added | dropped - was_added))
