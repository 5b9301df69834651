"""Newer versions of secrets and configs, and the services that are to read them."""

from typing import Any

from swarmd import api
from swarmd.api.labels import VERSION_OF
from swarmd.api.payload_versions import family, following, move, number
from swarmd.ctl.client.connection import Control
from swarmd.ctl.client.resolve import list_all, list_labelled
from swarmd.ctl.client.updating import update_service


async def find_latest(control: Control, kind: str, one: Any) -> Any:
    """The latest version of that object."""
    later = await list_labelled(control, kind, {VERSION_OF: family(one)})
    return max([one, *later], key=number)


async def create_next(control: Control, kind: str, spec: Any, last: Any) -> Any:
    """Make the next version, of what is in that spec."""
    taken = [one.spec.annotations.name for one in await list_all(control, kind)]
    title = kind.capitalize()
    request = getattr(api, f"Create{title}Request")(spec=following(spec, last, taken))
    return getattr(await getattr(control.api, f"Create{title}")(request), kind)


async def update_services(control: Control, kind: str, to: Any) -> list[str]:
    """Update each service that reads an older version, by its own update settings; their names."""
    older = [one.id for one in await list_all(control, kind) if family(one) == family(to)]
    moved = []
    for service in await list_all(control, "service"):
        spec = api.ServiceSpec()
        spec.CopyFrom(service.spec)
        if move(spec, kind, older, to):
            await update_service(control, service, api.UpdateServiceRequest(spec=spec))
            moved.append(spec.annotations.name)
    return moved
