"""Notice that the tag of an image without a digest has moved in this host's Docker Engine."""

from collections.abc import Iterable
from typing import Any, Final

from swarmd import api, docker_objects
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import stopping
from swarmd.api.runtime import images
from swarmd.ctl.stacks import local_engine

_MAX_REPLACED: Final = 50


def find_rebuilt(services: Iterable[api.Service]) -> dict[str, str]:
    """Return the new REPLACED_IMAGES of each service whose image has changed here. This blocks."""
    candidates = list(filter(_follows_tag, services))

    def find(client: Any) -> set[tuple[str, str]]:
        found = ((item.spec.annotations.name, _list_replaced(client, item)) for item in candidates)
        return {(name, ",".join(ids)) for name, ids in found if ids is not None}

    return dict(local_engine.query(find)) if candidates else {}


def _follows_tag(service: api.Service) -> bool:
    """Return False also for a service that gets the new image at its next start anyway."""
    image = service.spec.task.container.image
    is_idle = runs.has_schedule(service) or stopping.is_stopped(service.spec)
    return bool(image) and not (images.is_host(image) or images.is_pinned(image) or is_idle)


def _list_replaced(client: Any, service: api.Service) -> list[str] | None:
    """Return the builds that must no longer start, or None if the tag has not moved."""
    from docker.errors import NotFound  # noqa: PLC0415

    label = f"com.docker.swarm.service.id={service.id}"
    newest_first = client.containers(all=True, filters={"label": [label]})
    current = [item for item in newest_first if item["State"] == "running"] or newest_first[:1]
    try:
        image_id = docker_objects.short_id(
            client.inspect_image(service.spec.task.container.image)["Id"]
        )
    except NotFound:
        return None
    earlier = docker_objects.replaced_images(service.spec.annotations)
    outdated = {docker_objects.short_id(item["ImageID"]) for item in current} - {image_id}
    if not outdated and image_id not in earlier:
        return None
    replaced = dict.fromkeys([*earlier, *sorted(outdated)])
    return [item for item in replaced if item != image_id][-_MAX_REPLACED:]
