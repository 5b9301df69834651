"""Notice that the tag of an image without a digest has moved in this host's Docker Engine."""

from collections.abc import Iterable
from typing import Any

from swarmd import api
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import stopping
from swarmd.api.runtime import images
from swarmd.ctl.stacks import local_engine


def find_rebuilt(services: Iterable[api.Service]) -> set[str]:
    """Return the names of the services whose containers here have an older image. This blocks."""
    candidates = list(filter(_follows_tag, services))

    def find(client: Any) -> set[str]:
        return {item.spec.annotations.name for item in candidates if _is_rebuilt(client, item)}

    return local_engine.query(find) if candidates else set()


def _follows_tag(service: api.Service) -> bool:
    """Return False also for a service that gets the new image at its next start anyway."""
    image = service.spec.task.container.image
    is_idle = runs.has_schedule(service) or stopping.is_stopped(service.spec)
    return bool(image) and not (images.is_host(image) or images.is_pinned(image) or is_idle)


def _is_rebuilt(client: Any, service: api.Service) -> bool:
    from docker.errors import NotFound  # noqa: PLC0415

    label = f"com.docker.swarm.service.id={service.id}"
    newest_first = client.containers(all=True, filters={"label": [label]})
    current = [item for item in newest_first if item["State"] == "running"] or newest_first[:1]
    try:
        image_id = client.inspect_image(service.spec.task.container.image)["Id"]
    except NotFound:
        return False
    return any(item["ImageID"] != image_id for item in current)
