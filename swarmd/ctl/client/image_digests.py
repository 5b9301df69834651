"""Pin image tags to digests (`app:latest@sha256:...`), as the Docker CLI does.

Pinning ensures that all tasks of a service run the same image and that a rollback restores the
previous one. A failed lookup is only a warning, because the image may exist only on the nodes.
"""

import asyncio
import os
import threading
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from swarmd import api
from swarmd.api import images
from swarmd.common.concurrency import OwnedTasks, run_in_daemon_thread
from swarmd.ctl.command_line.warning import warn
from swarmd.errors import SwarmError
from swarmd.features import registry_login

if TYPE_CHECKING:
    from swarmd.ctl.client.registry import ResolvedImage

RESOLVE_IMAGE_ENV: Final = "SWARM_RESOLVE_IMAGE"
"""Set to always, changed or never. Use `never` to skip lookups if there is no registry."""
_FIRST_RESPONSE_SECONDS: Final = 3.0  # a failing DNS lookup would take much longer
_REMAINING_RESPONSES_SECONDS: Final = 6.0  # images are resolved concurrently
SpecChange = tuple[api.ServiceSpec, api.ServiceSpec | None]
"""A new spec and the service's current spec, if any."""


def is_pinning_disabled() -> bool:
    """Return whether the environment disables registry lookups."""
    return os.environ.get(RESOLVE_IMAGE_ENV) == "never"


async def pin_images(changes: Iterable[SpecChange]) -> None:
    """Pin the image of each new spec, and print a warning for each failed lookup."""
    unpinned = [change for change in changes if _needs_pinning(change[0].task.container.image)]
    digests = {
        spec.task.container.image: _current_digest(spec, current) for spec, current in unpinned
    }
    results = await asyncio.gather(
        *(_resolve_image(image, digest) for image, digest in digests.items())
    )
    result_by_image = dict(zip(digests, results, strict=True))
    warnings = [
        apply_lookup(spec, current, result_by_image[spec.task.container.image])
        for spec, current in unpinned
    ]
    for warning in dict.fromkeys(filter(None, warnings)):
        warn(warning)


def _needs_pinning(image: str) -> bool:
    """Return whether the image is a valid container image reference without a digest."""
    is_valid = images.image_name(image) is not None
    return is_valid and not images.is_host(image) and not images.is_pinned(image)


def apply_lookup(
    spec: api.ServiceSpec, current: api.ServiceSpec | None, result: "ResolvedImage | str"
) -> str:
    """Apply a lookup result to the spec. Return a warning if the result is an error message."""
    image = spec.task.container.image
    if isinstance(result, str):
        if keep_digest(spec, current):
            return f"{result}: keeping the current digest of {image}"
        return f"{result}: {image} is not pinned, so its tag is resolved again at each start"
    if result.digest == _current_digest(spec, current):
        keep_digest(spec, current)
        return ""
    spec.task.container.image = images.pinned(image, result.digest)
    _replace_platforms(
        spec, [api.Platform(os=system, architecture=arch) for system, arch in result.platforms]
    )
    return ""


def keep_digest(spec: api.ServiceSpec, current: api.ServiceSpec | None) -> bool:
    """Reuse the current digest if the image name is unchanged, and return whether it was reused."""
    if current is None or not _current_digest(spec, current):
        return False
    spec.task.container.image = current.task.container.image
    _replace_platforms(spec, current.task.placement.platforms)
    return True


def _replace_platforms(spec: api.ServiceSpec, platforms: Iterable[api.Platform]) -> None:
    """Replace the platforms if they differ. Even an empty write would create `placement`."""
    desired, current = list(platforms), spec.task.placement.platforms
    if desired != list(current):
        del current[:]
        current.extend(desired)


def _current_digest(spec: api.ServiceSpec, current: api.ServiceSpec | None) -> str:
    """Return the pinned digest, or an empty string if there is none or the image name changed."""
    old = current.task.container.image if current else ""
    is_same = images.image_name(old) == images.image_name(spec.task.container.image)
    return old.partition("@")[2] if is_same else ""


async def _resolve_image(image: str, known_digest: str) -> "ResolvedImage | str":
    """Query the image's registry, and return the result or an error message."""
    name = images.image_name(image)
    assert name is not None

    # This import doubles the startup time, and few commands need it. It can take seconds on a
    # busy host, so it must finish before the timeout starts.
    from swarmd.ctl.client import registry  # noqa: PLC0415

    def look_up() -> "ResolvedImage | str":
        try:
            login = registry_login.login(image)
        except SwarmError:  # the credential helper may be missing; public images still work
            login = {}
        try:
            return registry.resolve_tag(name, login, known_digest, responded.set)
        except registry.RegistryError as error:
            return f"{name.domain} {error}"

    responded = threading.Event()
    async with OwnedTasks() as owned:
        lookup = owned.start(run_in_daemon_thread(look_up))
        await owned.join(_FIRST_RESPONSE_SECONDS)
        if responded.is_set():
            await owned.join(_REMAINING_RESPONSES_SECONDS)
        return lookup.result() if lookup.done() else f"{name.domain} did not respond"
