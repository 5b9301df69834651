"""Compare the services of a deployment with the images in this host's Docker Engine."""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from swarmd import api
from swarmd.api import images
from swarmd.ctl.stacks import local_engine
from swarmd.features import docker_objects
from swarmd.features.docker_objects import is_same_build
from swarmd.rules import labels
from swarmd.rules.jobs import runs
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import _builds
from swarmd.rules.runtime import anonymous_volumes

_MAX_REPLACED: Final = 50


class Build(NamedTuple):
    """The image that a service's tag names here."""

    image_id: str
    is_rebuilt: bool = False
    """Whether the service runs another image under the same tag."""
    replaced: tuple[str, ...] = ()

    def record(self, spec: api.ServiceSpec) -> None:
        _builds.record(spec.annotations, spec.task.container.image, self.image_id)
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
    tags = {name: tag for name, tag in tags.items() if _builds.is_movable(tag)}

    def find(client: Any) -> set[tuple[str, Build]]:
        return {
            (name, _compare(client, existing.get(name, api.Service()), tag, image))
            for name, tag in tags.items()
            if (image := _inspect(client, tag))
        }

    return dict(local_engine.query(find)) if tags else {}


def unpushed_warnings(specs: Iterable[api.ServiceSpec]) -> list[str]:
    """Name the images that the registry has in another version than this host. This blocks."""
    pinned = set(filter(images.is_pinned, (spec.task.container.image for spec in specs)))

    def find(client: Any) -> set[str]:
        found = set()
        for image in pinned:
            tag, _, digest = image.partition("@")
            local = _inspect(client, tag)
            is_pushed = any(name.endswith(digest) for name in local.get("RepoDigests") or ())
            if local and not (is_pushed or is_same_build(local, _inspect(client, image))):
                found.add(tag)
        return found

    return [
        f"this deploys the registry's {tag}, which is not the build on this host: to deploy that"
        f" build, first run `docker push {tag}`"
        for tag in sorted(local_engine.query(find) if pinned else ())
    ]


def apply(spec: api.ServiceSpec, stored: api.ServiceSpec, build: Build | None) -> None:
    """Record a service's build, unless the manager can add it from a task, without a revision."""
    has_schedule = runs.is_scheduled(api.Service(spec=spec))
    if build and (spec.task != stored.task or _builds.of_spec(stored) or has_schedule):
        build.record(spec)


def describe_unseen(specs: Mapping[str, api.ServiceSpec], builds: Mapping[str, Build]) -> str:
    """Return a warning if recorded builds could not be compared with their tags, or ""."""
    unseen = (spec for name, spec in specs.items() if name not in builds and _builds.of_spec(spec))
    tags = ", ".join(sorted({spec.task.container.image for spec in unseen}))
    return tags and (
        f"cannot read {tags} from this host's Docker Engine, so the recorded build stays: to deploy"
        " a new one, run this command on its server as a user who can use Docker"
    )


def _inspect(client: Any, image: str) -> dict[str, Any]:
    from docker.errors import NotFound  # noqa: PLC0415 - deferred for startup time

    try:
        return dict(client.inspect_image(image))
    except NotFound:
        return {}


def _compare(client: Any, service: api.Service, tag: str, image: Mapping[str, Any]) -> Build:
    tags = (
        service.spec.task.container.image,
        service.spec.annotations.labels.get(labels.STACK_IMAGE, ""),
    )
    if images.identifier(tag) not in map(images.identifier, tags):
        return Build(image["Id"])
    recorded = service.spec.annotations.labels.get(labels.IMAGE_ID) or _builds.of_service(service)
    kept = _inspect(client, recorded) if recorded else {}
    image_id = recorded if is_same_build(kept, image) else image["Id"]
    if runs.is_scheduled(service) or stopping.is_stopped(service.spec):
        return Build(image_id)  # There is no task to replace.
    # The stored service may lack the build that a task has adopted.
    label = f"{anonymous_volumes.SERVICE_LABEL}={service.id}"
    newest_first = client.containers(all=True, filters={"label": [label]})
    used = {item["ImageID"] for item in newest_first if item["State"] == "running"}
    if not (used or recorded):
        used = {item["ImageID"] for item in newest_first[:1]}
    is_rebuilt = bool({*used, recorded} - {image_id, ""})
    if kept:  # Otherwise, it may be another host's own build.
        used.add(recorded)
    replaced = sorted(map(docker_objects.short_id, used - {image_id}))
    return Build(image_id, is_rebuilt, tuple(replaced))
