"""Compare the services of a deployment with the images in this host's Docker Engine."""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from swarmd import api, docker_objects
from swarmd.api import labels
from swarmd.api.jobs import runs
from swarmd.api.lifecycle import stopping
from swarmd.api.runtime import anonymous_volumes, images
from swarmd.ctl.stacks import local_engine

_MAX_REPLACED: Final = 50


class Build(NamedTuple):
    """The image that a service's tag names here."""

    image_id: str
    is_rebuilt: bool = False
    """Whether the service runs another image under the same tag."""
    replaced: tuple[str, ...] = ()

    def record(self, spec: api.ServiceSpec) -> None:
        spec.annotations.labels[labels.IMAGE_ID] = self.image_id
        replaced = [*docker_objects.replaced_images(spec.annotations), *self.replaced]
        others = [
            item
            for item in dict.fromkeys(replaced)
            if item != docker_objects.short_id(self.image_id)
        ]
        if replaced:
            spec.annotations.labels[labels.REPLACED_IMAGES] = ",".join(others[-_MAX_REPLACED:])


def find_builds(
    specs: Mapping[str, api.ServiceSpec], existing: Mapping[str, api.Service]
) -> dict[str, Build]:
    """Return the build of each service whose image is here and has no digest. This blocks."""
    tags = {name: spec.task.container.image for name, spec in specs.items()}
    tags = {
        name: tag for name, tag in tags.items() if _is_container(tag) and not images.is_pinned(tag)
    }

    def find(client: Any) -> set[tuple[str, Build]]:
        found = set()
        for name, tag in tags.items():
            if image_id := _inspect(client, tag).get("Id"):
                service = existing.get(name, api.Service())
                is_compared = _follows(service, tag)
                found.add(
                    (name, _compare(client, service, image_id) if is_compared else Build(image_id))
                )
        return found

    return dict(local_engine.query(find)) if tags else {}


def volume_warnings(specs: Iterable[api.ServiceSpec]) -> list[str]:
    """Name the anonymous volumes, which Compose keeps and a cluster does not. This blocks."""
    specs = [
        spec
        for spec in specs
        if _is_container(spec.task.container.image)
        and spec.WhichOneof("mode") in ("replicated", "global")
    ]

    def find(client: Any) -> set[tuple[str, str]]:
        return {
            (image, path)
            for image in {spec.task.container.image for spec in specs}
            for path in (_inspect(client, image).get("Config") or {}).get("Volumes") or ()
        }

    declared, warnings = local_engine.query(find) if specs else set(), []
    for spec in specs:
        paths = (path for image, path in declared if image == spec.task.container.image)
        if loss := anonymous_volumes.describe_loss(spec.task, paths):
            warnings.append(f"at each restart, {spec.annotations.name} {loss}")
    return warnings


def _is_container(image: str) -> bool:
    return bool(image) and not images.is_host(image)


def _follows(service: api.Service, tag: str) -> bool:
    """Return False also for a service that gets the new image at its next start anyway."""
    is_idle = runs.has_schedule(service) or stopping.is_stopped(service.spec)
    return service.spec.annotations.labels.get(labels.STACK_IMAGE) == tag and not is_idle


def _inspect(client: Any, image: str) -> dict[str, Any]:
    from docker.errors import NotFound  # noqa: PLC0415 - deferred for startup time

    try:
        return dict(client.inspect_image(image))
    except NotFound:
        return {}


def _compare(client: Any, service: api.Service, image_id: str) -> Build:
    label = f"{anonymous_volumes.SERVICE_LABEL}={service.id}"
    newest_first = client.containers(all=True, filters={"label": [label]})
    recorded = service.spec.annotations.labels.get(labels.IMAGE_ID, "")
    used = {item["ImageID"] for item in newest_first if item["State"] == "running"}
    if not (used or recorded):
        used = {item["ImageID"] for item in newest_first[:1]}
    is_rebuilt = bool({*used, recorded} - {image_id, ""})
    if recorded and _inspect(client, recorded):  # Otherwise, it may be another host's own build.
        used.add(recorded)
    replaced = sorted(map(docker_objects.short_id, used - {image_id}))
    return Build(image_id, is_rebuilt, tuple(replaced))
