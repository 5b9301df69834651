"""Detection of tasks that no longer match their service's spec."""

from swarmd import api
from swarmd.api import tasks
from swarmd.rules.replicas.releases import with_placement_of
from workers.manager.common.placement import fit


def is_dirty(service: api.Service, task: api.Task, node: api.Node | None) -> bool:
    """Return whether an update must replace the task.

    Placement changes are ignored if the node still satisfies the constraints. Pull options are
    ignored once the image has been pulled.
    """
    has_versions = service.HasField("spec_version") and task.HasField("spec_version")
    if has_versions and service.spec_version == task.spec_version:
        return False
    if tasks.is_stopped_replica(task):
        return False
    desired = api.TaskSpec()
    desired.CopyFrom(service.spec.task)
    if _differs_only_in_placement(desired, task.spec) and node and fit.satisfies(desired, node):
        return False
    if _has_pulled(task) and _both_have_container(desired, task.spec):
        _copy_pull_options(desired, task.spec)
    return desired != task.spec or _endpoint_differs(service, task)


def _differs_only_in_placement(desired: api.TaskSpec, spec: api.TaskSpec) -> bool:
    return desired != spec and with_placement_of(desired, spec) == spec


def _has_pulled(task: api.Task) -> bool:
    desired = task.desired_state <= api.TaskState.RUNNING
    return desired and api.TaskState.READY <= task.status.state <= api.TaskState.RUNNING


def _both_have_container(desired: api.TaskSpec, spec: api.TaskSpec) -> bool:
    return desired.HasField("container") and spec.HasField("container")


def _copy_pull_options(desired: api.TaskSpec, spec: api.TaskSpec) -> None:
    desired.container.ClearField("pull_options")
    if spec.container.HasField("pull_options"):
        desired.container.pull_options.CopyFrom(spec.container.pull_options)


def _endpoint_differs(service: api.Service, task: api.Task) -> bool:
    if not task.HasField("endpoint"):
        return False
    spec, endpoint = service.spec, task.endpoint
    if spec.HasField("endpoint") != endpoint.HasField("spec"):
        return True
    return spec.endpoint != endpoint.spec
