"""Rules for what a revision of a service consists of.

A revision is a spec without its operational state: the number of replicas, the restart counter,
whether the service is stopped, and the registry credentials. Changing that state creates no
revision, and restoring a revision keeps it.
"""

import hashlib
from collections.abc import Hashable, Iterable
from typing import Final

from swarmd import api
from swarmd.api import images
from swarmd.rules.lifecycle import stopping
from swarmd.rules.releases import spec_diff

RETAINED: Final = 10
"""The default number of revisions that are kept for each service and each stack."""


def last_releases(working: Iterable[tuple[int, Hashable]], limit: int) -> set[int]:
    """Return the first revision of each of the last `limit` distinct releases.

    `working` has the number and the release of each revision that has not failed, oldest first.
    """
    numbers: dict[Hashable, int] = {}
    for number, release in working:
        numbers[release] = numbers.pop(release, number)
    return set(list(numbers.values())[-limit:])


def changes(old: api.ServiceSpec, new: api.ServiceSpec) -> list[spec_diff.Difference]:
    """Return the differences that make `new` another revision than `old`."""
    return spec_diff.compare(_without_state(old), _without_state(new))


def is_same(first: api.ServiceSpec, second: api.ServiceSpec) -> bool:
    """Return whether the specs differ at most in their operational state."""
    return not changes(first, second)


def digest(spec: api.ServiceSpec) -> bytes:
    """Return a hash of the spec without its operational state."""
    return hashlib.sha256(_without_state(spec).SerializeToString(deterministic=True)).digest()


def _without_state(spec: api.ServiceSpec) -> api.ServiceSpec:
    result = stopping.started(spec)
    result.task.force_update = 0
    if mode := result.WhichOneof("mode"):
        getattr(result, mode).Clear()
    if result.task.HasField("container"):
        result.task.container.ClearField("pull_options")
    return result


def with_scale_of(spec: api.ServiceSpec, current: api.ServiceSpec) -> api.ServiceSpec:
    """Return a copy of `spec` with the replica count and the stopped state of `current`."""
    result, running = stopping.started(spec), stopping.started(current)
    if mode := running.WhichOneof("mode"):
        getattr(result, mode).CopyFrom(getattr(running, mode))
    return stopping.stopped(result) if stopping.is_stopped(current) else result


def restored_spec(spec: api.ServiceSpec, service: api.Service) -> api.ServiceSpec:
    """Return the spec with which a service returns to the revision `spec`."""
    result = with_scale_of(spec, service.spec)
    # The tasks that an unfinished update has not replaced have the previous spec's counter.
    is_previous = service.HasField("previous_spec") and is_same(spec, service.previous_spec)
    is_job = result.WhichOneof("mode") in ("replicated_job", "global_job")
    counter = service.previous_spec if is_previous and not is_job else service.spec
    result.task.force_update = counter.task.force_update
    current = service.spec.task.container
    if current.pull_options.registry_auth and _registry(result) == _registry(service.spec):
        result.task.container.pull_options.CopyFrom(current.pull_options)  # older ones may expire
    return result


def _registry(spec: api.ServiceSpec) -> str:
    name = images.image_name(spec.task.container.image)
    return "" if name is None else name.domain


def rollback_warnings(service: api.Service) -> list[str]:
    """Warn if a rollback to the previous spec changes a secret, or only undoes a restart."""
    spec, previous = service.spec, service.previous_spec
    name = spec.annotations.name
    restarted = spec.task.force_update != previous.task.force_update
    if not (service.HasField("previous_spec") and restarted and is_same(spec, previous)):
        return [
            f"this rollback returns {name} from secret {new.secret_name} to {old.secret_name}"
            for old in previous.task.container.secrets
            for new in spec.task.container.secrets
            if old.file.name == new.file.name and old.secret_id != new.secret_id
        ]
    message = (
        f"this rollback only undoes a restart, so {name} keeps its current settings; to return to"
        f" an earlier release, see `swarmctl service history {name}` and run"
        f" `swarmd rollback --to REVISION {name}`"
    )
    return [message]
