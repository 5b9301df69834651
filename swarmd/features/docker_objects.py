"""Rules about an engine's volumes and images, on which the client and the agent must agree."""

from collections.abc import Mapping
from typing import Any, Final

from swarmd import api
from swarmd.rules import labels
from swarmd.rules.runtime import anonymous_volumes

_MAX_VOLUMES: Final = 1000


def describe_volumes(listing: Mapping[str, Any]) -> api.NodeDescription:
    """Convert the engine's response to a description that has only its named local volumes."""
    named = {
        volume["Name"]: volume.get("Labels") or {}
        for volume in listing.get("Volumes") or ()
        if volume["Driver"] == "local" and not anonymous_volumes.is_generated(volume["Name"])
    }
    unmanaged = sorted(name for name in named if labels.STACK not in named[name])
    result = api.NodeDescription(volumes=unmanaged[:_MAX_VOLUMES])
    if len(named) <= _MAX_VOLUMES:
        result.all_volumes.SetInParent()
        result.all_volumes.names.extend(sorted(named))
    return result


def short_id(image_id: str) -> str:
    """Return an image's ID as `docker images` shows it."""
    return image_id.removeprefix("sha256:")[:12]


def replaced_images(service: api.Annotations) -> list[str]:
    """Return the short IDs of the builds that the service must no longer start, oldest first."""
    return list(filter(None, service.labels.get(labels.REPLACED_IMAGES, "").split(",")))


def is_same_build(first: Mapping[str, Any], second: Mapping[str, Any]) -> bool:
    """Compare two inspected images. In containerd's store, even a cached build has a new ID."""
    keys = ("Created", "Config", "RootFS", "Os", "Architecture")
    return bool(first) and all(first.get(key) == second.get(key) for key in keys)
