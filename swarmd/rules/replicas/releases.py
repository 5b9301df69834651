"""Identify the release that a task runs."""

from collections.abc import Iterable

from swarmd import api
from swarmd.api.protos.revisions_pb2 import Revision
from swarmd.rules.releases import _builds
from swarmd.rules.settings import options


def has_release(task: api.Task, spec: api.ServiceSpec) -> bool:
    """Return whether the task runs this spec, apart from placement, restarts and logins."""
    own = release_of(task)
    if options.task_settings(spec) != options.task_settings(own) or _builds.is_rebuilt(spec, own):
        return False
    comparable = with_placement_of(spec.task, task.spec)
    comparable.force_update = task.spec.force_update
    if comparable.container.pull_options != task.spec.container.pull_options:
        comparable.container.ClearField("pull_options")
        if task.spec.container.HasField("pull_options"):
            comparable.container.pull_options.CopyFrom(task.spec.container.pull_options)
    return comparable == task.spec


def release_of(task: api.Task) -> api.ServiceSpec:
    """Return the parts of the service's spec that the task was created from."""
    return api.ServiceSpec(
        annotations=task.service_annotations, task=task.spec, endpoint=task.endpoint.spec
    )


def is_outdated(task: api.Task, service: api.Service) -> bool:
    """Return whether the task's release is not the service's."""
    return task.spec_version.index != service.spec_version.index and not has_release(
        task, service.spec
    )


def revision_of(task: api.Task, history: Iterable[Revision]) -> int:
    """Return the number of the newest revision with the task's release, or 0."""
    return max((item.number for item in history if has_release(task, item.spec)), default=0)


def with_placement_of(spec: api.TaskSpec, other: api.TaskSpec) -> api.TaskSpec:
    """Return a copy of a spec that has the placement of another."""
    copy = api.TaskSpec()
    copy.CopyFrom(spec)
    copy.ClearField("placement")
    if other.HasField("placement"):
        copy.placement.CopyFrom(other.placement)
    return copy
