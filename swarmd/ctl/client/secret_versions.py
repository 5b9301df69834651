"""Create versions of secrets and configs, and update the services that use them."""

from typing import Any

from swarmd import api
from swarmd.api.labels import VERSION_OF
from swarmd.api.releases.payload_versions import (
    base_name,
    next_version,
    update_references,
    version_number,
)
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_labelled
from swarmd.ctl.client.updating import update_service


async def find_latest(control: Control, kind: str, obj: Any) -> Any:
    """Return the latest version of a secret or config."""
    versions = await list_labelled(control, kind, {VERSION_OF: base_name(obj)})
    return max([obj, *versions], key=version_number)


async def create_next(control: Control, kind: str, spec: Any, latest: Any) -> Any:
    """Create the version that follows `latest` from `spec`."""
    existing_names = [obj.spec.annotations.name for obj in await list_all(control, kind)]
    type_name = kind.capitalize()
    request = getattr(api, f"Create{type_name}Request")(
        spec=next_version(spec, latest, existing_names)
    )
    return getattr(await getattr(control.api, f"Create{type_name}")(request), kind)


async def update_services(control: Control, kind: str, latest: Any) -> list[str]:
    """Start a rolling update of each service that uses an older version, and return their names."""
    version_ids = [
        obj.id for obj in await list_all(control, kind) if base_name(obj) == base_name(latest)
    ]
    updated = []
    for service in await list_all(control, "service"):
        spec = api.ServiceSpec()
        spec.CopyFrom(service.spec)
        if update_references(spec, kind, version_ids, latest):
            await update_service(control, service, api.UpdateServiceRequest(spec=spec))
            updated.append(spec.annotations.name)
    return updated
