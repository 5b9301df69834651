"""The artifact of a service or task, and the release that a node installs for it."""

import hashlib
import json
from dataclasses import dataclass
from typing import Final

from swarmd import api
from swarmd.api.releases.artifact_sources import Source
from swarmd.api.runtime import images
from swarmd.api.settings import options
from swarmd.errors import InvalidArgumentError

SECRET_TARGET: Final = "swarmd.artifact-secret"  # noqa: S105 - a file name
"""The target of the secret reference that holds the download credentials. Tasks do not get it."""
PREFIX_CHARS: Final = 16
"""The number of characters of its digest that a release's name starts with."""


@dataclass(frozen=True, slots=True)
class Release:
    """An artifact, unpacked for a user and set up. Services that agree on all three share it."""

    source: Source
    setup: str
    user: str

    @property
    def name(self) -> str:
        """The name of its directory. Running tasks depend on it, so the formula must not change."""
        identity = json.dumps([self.source.digest, self.source.name, self.setup, self.user])
        suffix = hashlib.sha256(identity.encode()).hexdigest()[:PREFIX_CHARS]
        return f"{self.source.digest[:PREFIX_CHARS]}-{suffix}"


def of_service(spec: api.ServiceSpec) -> Release | None:
    """Return the release that a service spec needs, if any."""
    return _release(options.of_service(spec), spec.task.container)


def of_task(task: api.Task) -> Release | None:
    """Return the release that a task needs, if any."""
    return _release(options.of_task(task), task.spec.container)


def _release(values: options.ServiceOptions, container: api.ContainerSpec) -> Release | None:
    if values.artifact is None:
        return None
    return Release(values.artifact, values.artifact_setup, container.user)


def secret_reference(container: api.ContainerSpec) -> api.SecretReference | None:
    """Return the reference to the download credentials, if any."""
    return next((ref for ref in container.secrets if ref.file.name == SECRET_TARGET), None)


def remove_secret_reference(container: api.ContainerSpec) -> None:
    """Remove the reference to the download credentials, if any."""
    if (reference := secret_reference(container)) is not None:
        container.secrets.remove(reference)


def check_host_process(spec: api.ServiceSpec) -> None:
    """Raise InvalidArgumentError if a container has an artifact or a data directory."""
    values = options.of_service(spec)
    for name, advice in (
        ("artifact", "put the code in the image"),
        ("data_directory", "use a volume"),
    ):
        if getattr(values, name) and not images.is_host(spec.task.container.image):
            raise InvalidArgumentError(
                f"{options.OPTIONS[name].label} only applies to host processes: use the image"
                f" host, or {advice}"
            )


def check_spec(spec: api.ServiceSpec) -> None:
    """Raise InvalidArgumentError if a client has not completed the spec as swarmctl does."""
    check_host_process(spec)
    values, label = options.of_service(spec), options.OPTIONS["artifact"].label
    if (source := values.artifact) is None:
        return
    if source.is_local:
        raise InvalidArgumentError(
            f"{label}: {source.location} is a local path, which only swarmctl can upload"
        )
    if not source.digest:
        raise InvalidArgumentError(
            f"{label}: the URL is not pinned: append @sha256:HEX, or deploy with swarmctl"
        )
    if values.artifact_secret and source.is_url and not secret_reference(spec.task.container):
        raise InvalidArgumentError(
            f"{label}: the service must also have the secret {values.artifact_secret} with the"
            f" target {SECRET_TARGET}; swarmctl adds it"
        )
