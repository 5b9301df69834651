"""Notice that the tag of an image without a digest has moved in this host's Docker Engine."""

import contextlib
import os
from collections.abc import Iterable
from pathlib import Path
from typing import Any, Final

from swarmd import api
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import stopping
from swarmd.api.runtime import images

_UNIX: Final = "unix://"
_TIMEOUT_SECONDS: Final = 5


def find_rebuilt(services: Iterable[api.Service]) -> set[str]:
    """Return the names of the services whose containers here have an older image. This blocks."""
    candidates = list(filter(_follows_tag, services))
    address = os.environ.get("DOCKER_HOST") or f"{_UNIX}/var/run/docker.sock"
    if not (
        candidates and address.startswith(_UNIX) and Path(address.removeprefix(_UNIX)).exists()
    ):
        return set()
    import docker  # noqa: PLC0415 - deferred for startup time

    # A user without access to the engine has not built an image with it either.
    with (
        contextlib.suppress(docker.errors.DockerException, OSError),
        docker.APIClient(address, version="auto", timeout=_TIMEOUT_SECONDS) as client,
    ):
        return {item.spec.annotations.name for item in candidates if _is_rebuilt(client, item)}
    return set()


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
