"""The identity of a local build, which is a label of its spec.

A local build is an image that a node has under a tag, and cannot pull.
"""

from swarmd import api
from swarmd.api import images
from swarmd.rules import labels


def is_movable(image: str) -> bool:
    """Return whether the image is a tag, which a build can move to another image."""
    is_tag = not images.is_host(image) and not images.is_pinned(image)
    return is_tag and not image.startswith("sha256:") and images.is_image_name(image)


def recorded(service: api.Annotations, image: str) -> str:
    """Return the ID of the build that is recorded for this tag, or ""."""
    if labels.IMAGE_ID not in service.labels:
        return ""
    # A stored spec can have the label of another image, which an update has replaced.
    tag = service.labels.get(labels.IMAGE_TAG) or service.labels.get(labels.STACK_IMAGE, "")
    return service.labels[labels.IMAGE_ID] if is_same_tag(tag, image) else ""


def of_spec(spec: api.ServiceSpec) -> str:
    return recorded(spec.annotations, spec.task.container.image)


def of_service(service: api.Service) -> str:
    """Return the build in the service's spec, or else the one that its tasks have reported."""
    image = service.spec.task.container.image
    is_own = service.HasField("build") and is_same_tag(service.build.image, image)
    return of_spec(service.spec) or (service.build.image_id if is_own else "")


def of_task(task: api.Task) -> str:
    return recorded(task.service_annotations, task.spec.container.image)


def record(service: api.Annotations, image: str, image_id: str) -> None:
    """Record the build of a tag."""
    service.labels[labels.IMAGE_ID] = image_id
    service.labels.pop(labels.IMAGE_TAG, None)
    if not recorded(service, image):
        service.labels[labels.IMAGE_TAG] = image


def is_rebuilt(first: api.ServiceSpec, second: api.ServiceSpec) -> bool:
    """Return whether the specs have the same tag, but have recorded different builds of it."""
    builds = {of_spec(first), of_spec(second)} - {""}
    return len(builds) > 1 and is_same_tag(first.task.container.image, second.task.container.image)


def is_same_tag(first: str, second: str) -> bool:
    return images.identifier(first) == images.identifier(second)
