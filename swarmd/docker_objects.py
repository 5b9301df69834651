"""Rules about an engine's volumes and images, on which the client and the agent must agree."""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from swarmd import api
from swarmd.api import labels
from swarmd.api.runtime import anonymous_volumes

_MAX_VOLUMES: Final = 1000


def unmanaged_volumes(volumes: Iterable[Mapping[str, Any]]) -> list[str]:
    """Return the named local volumes that no stack has created, such as those of Docker Compose."""
    names = (
        volume["Name"]
        for volume in volumes
        if volume["Driver"] == "local"
        and labels.STACK not in (volume.get("Labels") or ())
        and not anonymous_volumes.is_generated(volume["Name"])
    )
    return sorted(names)[:_MAX_VOLUMES]


def short_id(image_id: str) -> str:
    """Return an image's ID as `docker images` shows it."""
    return image_id.removeprefix("sha256:")[:12]


def replaced_images(service: api.Annotations) -> list[str]:
    """Return the short IDs of the builds that the service must no longer start, oldest first."""
    return list(filter(None, service.labels.get(labels.REPLACED_IMAGES, "").split(",")))
