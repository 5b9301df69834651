"""Find and create versions of secrets and configs."""

from collections.abc import Iterable
from typing import Any

from swarmd import api
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import display_name, list_all, list_labelled, list_named, resolve
from swarmd.errors import AlreadyExistsError, InvalidArgumentError, NotFoundError
from swarmd.rules.labels import VERSION_OF
from swarmd.rules.releases.payload_versions import base_name, next_version, version_number


async def latest_versions(control: Control, kind: str, names: Iterable[str]) -> dict[str, Any]:
    """Fetch the latest version of each name that has one, even if its first version is gone."""
    requested = {name.lower(): name for name in names}
    objects = await list_named(control, kind, requested.values())
    versions = await list_labelled(control, kind, {VERSION_OF: ""}) if requested else []
    for obj in sorted(versions, key=version_number):
        if name := requested.get(base_name(obj).lower()):
            objects[name] = obj
    return objects


async def resolve_version(control: Control, kind: str, name_or_id: str) -> Any:
    """Find the version with this name or ID, or the latest one if the first has been removed."""
    latest = (await latest_versions(control, kind, [name_or_id])).get(name_or_id)
    try:
        found = await resolve(control, kind, name_or_id)
    except (NotFoundError, InvalidArgumentError):
        if latest is None:
            raise
        return latest
    # The name takes precedence over an unrelated object whose ID starts with it.
    return found if latest is None or base_name(found) == base_name(latest) else latest


async def resolve_latest(control: Control, kind: str, name_or_id: str) -> Any:
    """Find the latest version of the secret or config that has this name or ID."""
    found = await resolve_version(control, kind, name_or_id)
    versions = await list_labelled(control, kind, {VERSION_OF: base_name(found)})
    return max([found, *versions], key=version_number)


async def check_no_later_version(control: Control, kind: str, name: str) -> None:
    """Refuse to create a first version again, because the name would not resolve to it."""
    latest = (await latest_versions(control, kind, [name])).get(name)
    if latest is not None and display_name(latest) != name:
        raise AlreadyExistsError(
            f"{kind} {name} already exists as {display_name(latest)};"
            f" to change its data, run `swarmctl {kind} update {name}`"
        )


async def create_next(control: Control, kind: str, spec: Any, latest: Any) -> Any:
    """Create the version that follows `latest` from `spec`."""
    existing_names = [obj.spec.annotations.name for obj in await list_all(control, kind)]
    type_name = kind.capitalize()
    request = getattr(api, f"Create{type_name}Request")(
        spec=next_version(spec, latest, existing_names)
    )
    return getattr(await getattr(control.api, f"Create{type_name}")(request), kind)
