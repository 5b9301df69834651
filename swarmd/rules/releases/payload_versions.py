"""Versioned secrets and configs.

Their data is immutable, so each change creates a new object. The first version of `site` has that
name; later ones are `site.2`, `site.3` and so on, with a label that refers to the first. swarmctl
resolves a name to the latest version, while other clients use the exact name.
"""

import re
from collections.abc import Collection, Iterable
from typing import Any, Final

from swarmd import api
from swarmd.api.times import seconds
from swarmd.rules.labels import VERSION_OF
from swarmd.rules.lifecycle import stopping
from swarmd.rules.runtime import secret_env

_NUMBERED: Final = re.compile(r"(.+)\.([1-9][0-9]{0,8})", re.ASCII)


def version_number(one: Any) -> int:
    """Return the version number of a secret or config, starting at 1."""
    match = _NUMBERED.fullmatch(one.spec.annotations.name)
    return int(match[2]) if match and VERSION_OF in one.spec.annotations.labels else 1


def base_name(one: Any) -> str:
    """Return the base name that all versions of the object share."""
    annotations = one.spec.annotations
    return str(annotations.labels.get(VERSION_OF, annotations.name))


def latest(base: str, secrets: Iterable[api.Secret]) -> api.Secret | None:
    """Return the latest version of the secret with this base name, if there is one."""
    versions = (secret for secret in secrets if base_name(secret) == base)
    return max(versions, key=version_number, default=None)


def is_version_name(name: str, base: str) -> bool:
    """Return whether `name` has the form of a later version of `base`, as `site.2` has."""
    match = _NUMBERED.fullmatch(name)
    return match is not None and match[1].lower() == base.lower()


def next_version(spec: Any, last: Any, taken: Iterable[str]) -> Any:
    """Return a copy of the spec, named as the first unused version after `last`."""
    result, name = type(spec)(), base_name(last)
    result.CopyFrom(spec)
    count, names = version_number(last) + 1, {taken_name.lower() for taken_name in taken}
    while f"{name}.{count}".lower() in names:
        count += 1
    result.annotations.name = f"{name}.{count}"
    result.annotations.labels[VERSION_OF] = name
    return result


def update_references(spec: api.ServiceSpec, kind: str, older: Iterable[str], to: Any) -> bool:
    """Point references to the `older` IDs at a new version, and return whether any changed.

    The target file names stay the same.
    """
    ids, changed = set(older) - {to.id}, False
    for reference in getattr(spec.task.container, f"{kind}s"):
        if getattr(reference, f"{kind}_id") in ids:
            setattr(reference, f"{kind}_id", to.id)
            setattr(reference, f"{kind}_name", to.spec.annotations.name)
            changed = True
    return changed


def unversioned(spec: api.ServiceSpec) -> api.ServiceSpec:
    """Return the spec without what a stop, a start or the rotation of a secret changes."""
    result = stopping.started(spec)
    for reference in result.task.container.secrets:
        reference.secret_id = reference.secret_name = ""
        secret_env.set_format(reference, expands=False)
    return result


def successor(name: str, candidates: Iterable[api.Secret]) -> api.Secret | None:
    """Return the latest candidate that supersedes the named version, which may be removed."""

    def supersedes(secret: api.Secret) -> bool:
        base, number = base_name(secret), version_number(secret)
        if is_version_name(name, base):
            return number > int(name.rpartition(".")[2])
        return name == base and number > 1

    return max(filter(supersedes, candidates), key=version_number, default=None)


def superseded_warnings(service: api.Service, secrets: Collection[api.Secret]) -> list[str]:
    """Return a warning for each superseded secret of a service that was rolled back."""
    by_id, warnings = {secret.id: secret for secret in secrets}, []
    # Docker's way to rotate a secret is to mount one with another name at the same path.
    replaced = {
        item.file.name: by_id.get(item.secret_id)
        for item in service.previous_spec.task.container.secrets
    }
    for reference in service.spec.task.container.secrets:
        used, other = by_id.get(reference.secret_id), replaced.get(reference.file.name)
        is_older = used and other and seconds(used.meta.created_at) < seconds(other.meta.created_at)
        if later := successor(reference.secret_name, secrets) or (other if is_older else None):
            warnings.append(
                f"{service.spec.annotations.name} uses secret {reference.secret_name}, which is"
                f" superseded by {later.spec.annotations.name}: if it has leaked, run"
                f" `swarmctl secret update {base_name(used or later)} FILE`"
            )
    return warnings


def held_warnings(service: api.Service, held: Iterable[api.TaskSpec]) -> list[str]:
    """Name the secrets that tasks keep although the service's spec has replaced them."""
    return sorted(
        {
            f"the previous release of {service.spec.annotations.name} keeps secret"
            f" {old.secret_name}, which is superseded by {new.secret_name}"
            for spec in held
            for old in spec.container.secrets
            for new in service.spec.task.container.secrets
            if old.file.name == new.file.name and old.secret_id != new.secret_id
        }
    )
